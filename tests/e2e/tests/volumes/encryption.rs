//! Encrypted volumes: what the servers see of them, their keys, and their snapshots and streams.

use crate::snapshots::{io, with_agents};
use crate::{MIB, cluster, used};
use anyhow::{Result, ensure};
use data_encoding::HEXLOWER;
use serde_json::json;
use testkit::block_client::{BlockClient, NbdClient, Request, VhostClient};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};
use testkit::process::wait_until;

const KEYS: &str = "etc/encryption-keys";
const DECRYPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/volumes/decrypt_volume.py");

fn add_key(c: &ManualCluster, name: &str) -> Result<()> {
    c.sh(&format!("umask 077; mkdir -p {KEYS}; openssl rand -hex 32 >{KEYS}/{name}")).map(drop)
}

fn with_key(mut c: ManualCluster) -> Result<ManualCluster> {
    add_key(&c, "default")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock").map(|()| c)
}

fn write(c: &ManualCluster, volume: &str, offset: u64, data: &[u8]) -> Result<()> {
    let mut guest = NbdClient::connect(&c.path("nbd.sock"), volume)?;
    guest.run(Request::Write { offset, data, fua: true })?;
    guest.disconnect()
}

#[track_caller]
fn assert_fails(result: Result<String>, text: &str) {
    let error = format!("{:#}", result.expect_err(text));
    assert!(error.contains(text), "{error}");
}

#[test]
fn no_server_backup_or_report_has_the_content_or_a_key() -> Result<()> {
    let mut c = with_key(cluster("encryption-search", 1, 3, "1:1")?)?;
    add_key(&c, "next")?;
    let content = |marker: &str| marker.repeat(MIB / marker.len()).into_bytes();
    let (secret, public) = ("marker-of-secret", "marker-of-public");
    for (volume, option, marker) in [("a", " --encrypt", secret), ("plain", "", public)] {
        c.ok(&format!("volume create {volume} --size 4M{option}"))?;
        write(&c, volume, 0, &content(marker))?;
        c.ok(&format!("volume snapshot {volume}@one"))?;
        write(&c, volume, 4096, &content(marker)[..512])?;
        c.ok(&format!("volume clone {volume}@one {volume}-clone"))?;
        write(&c, &format!("{volume}-clone"), 2 << 20, &content(marker))?;
        c.ok(&format!("volume set {volume} --encoding 2+1"))?;
        assert_eq!(c.json(&format!("encode --volume {volume} --now --wait"))?["replicated_chunks"], 0);
        // The content of a tiny volume is in the metadata.
        c.ok(&format!("volume create {volume}-tiny --size 512{option}"))?;
        write(&c, &format!("{volume}-tiny"), 0, &content(marker)[..512])?;
    }
    c.ok("volume rekey a --encryption-key next")?;

    let mount = c.mount("mnt")?;
    c.sh("mkdir client; getfattr --only-values -n trusted.pstorage.encryption mnt/.volumes/a >client/header")?;
    c.sh(&format!("/usr/bin/python3 {DECRYPT} client/header {KEYS}/next mnt/.volumes/a client/plain client/key"))?;
    ensure!(std::fs::read(c.path("client/plain"))? == [content(secret), vec![0; 3 * MIB]].concat());
    ensure!(std::fs::File::options().append(true).open(mount.join(".volumes/a")).is_err(), "a mount can write it");
    assert_fails(c.sh("setfattr -x trusted.pstorage.encryption mnt/.volumes/a"), "not permitted");
    assert_fails(c.sh("setfattr -n trusted.pstorage.encryption -v x mnt/.volumes/a"), "not permitted");
    c.refused("fs put client/header /.volumes/a-tiny", "cannot overwrite the encrypted volume")?;
    assert_fails(c.sh("cp client/header mnt/file; mv mnt/file mnt/.volumes/a-tiny"), "not permitted");
    c.refused("fs clone /.volumes/a /copy", "belongs to the volumes")?;

    c.sh("mkdir out; pstorage metadata backup out/backup; pstorage make-report -o out/report.tar.gz; tar -C out -xf out/report.tar.gz")?;
    c.sh("for v in a plain; do pstorage volume send -q $v@one >out/$v.stream; done; pstorage get-event >out/events")?;
    c.sh("pstorage status --json >out/status || true; pstorage volume list --json >out/list; cp *.log out/")?;
    let rings = format!("/dev/shm/pstorage/{}-*", c.json("status")?["report"]["id"].as_str().unwrap_or("*"));
    let search = |bytes: &[u8]| {
        std::fs::write(c.path("client/needle"), bytes)?;
        let script = "import pathlib, sys; needle = open('client/needle', 'rb').read()\n\
                      try: print(*(p for p in sys.argv[1:] if needle in pathlib.Path(p).read_bytes()))\n\
                      except FileNotFoundError: sys.exit(75)";
        let command = format!("/usr/bin/python3 -c \"{script}\" $(find mds1 cs1 cs2 cs3 out {rings} -type f)");
        // The metadata server may replace its snapshot after `find` has listed it.
        c.sh(&format!("{command} || {{ [ $? = 75 ] && {command}; }}"))
    };
    let found = search(public.as_bytes())?;
    assert!(
        ["cs1/", "cs2/", "cs3/"].iter().any(|dir| found.contains(dir)) && found.contains("out/plain.stream"),
        "{found}"
    );
    let volume_key = std::fs::read(c.path("client/key"))?;
    let mut needles = vec![secret.into(), HEXLOWER.encode(&volume_key[..16]).into(), volume_key[..16].to_vec()];
    for name in ["default", "next"] {
        needles.push(std::fs::read(c.path(KEYS).join(name))?[..32].to_vec());
    }
    for (index, needle) in needles.iter().enumerate() {
        assert_eq!(search(needle)?.trim(), "", "needle {index}");
    }
    Ok(())
}

#[test]
fn a_host_without_the_right_key_is_refused_and_disturbs_nothing() -> Result<()> {
    let mut c = cluster("encryption-keys", 1, 1, "1:1")?;
    c.refused("volume create a --size 8M --encrypt", "has no encryption key `default`")?;
    c.refused("volume info a", "does not exist")?;
    c = with_key(c)?;
    c.sh("pstorage volume create a --size 8M --encrypt --access exclusive; pstorage volume create plain --size 1M")?;
    io(&c, "a", "-c 'write -P 1 0 1M'")?;
    c.sh(&format!("pstorage volume snapshot a@one; mv {KEYS}/default saved"))?;
    wait_until("the volume to be closed", TIMEOUT, || c.json("volume info a").is_ok_and(|a| a["attached"] == false))?;
    for export in ["a", "a@one"] {
        assert_fails(io(&c, export, "-c 'read 0 512'"), "has no encryption key `default`");
    }
    add_key(&c, "default")?;
    assert_fails(io(&c, "a", "-c 'write 0 512'"), "is not the one that protects the volume");
    c.refused("volume export -q a a.img", "is not the one")?;
    c.refused("vhost-user a --socket a.sock", "is not the one")?;
    c.refused("volume create b --size 1M --encrypt", "differs from the one that other volumes have")?;
    c.refused("volume rekey a --encryption-key other", "cannot rekey")?;
    c.refused("volume rekey plain --encryption-key default", "is not encrypted")?;
    assert_eq!(c.json("volume info a")?["owner"], json!(null));

    // Other volumes are served while a key command runs.
    let command =
        "#!/bin/sh\ntouch started; until test -e go; do sleep 0.05; done; tr -d '\\n' <saved; printf '\\r\\n'";
    std::fs::write(c.path("etc/encryption-key-command"), command)?;
    c.sh(&format!("chmod 700 etc/encryption-key-command; rm {KEYS}/default"))?;
    let socket = c.path("nbd.sock");
    let opening = std::thread::spawn(move || NbdClient::connect(&socket, "a"));
    wait_until("the key command", TIMEOUT, || c.path("started").exists())?;
    io(&c, "plain", "-c 'write 0 4k'")?;
    std::fs::write(c.path("go"), "")?;
    let mut guest = opening.join().unwrap()?;

    add_key(&c, "next")?;
    assert_eq!(c.json("volume rekey a --encryption-key next")?["old_encryption_key"], "default");
    c.sh("rm etc/encryption-key-command")?;
    ensure!(guest.run(Request::Read { offset: 0, length: 512 })? == [1; 512]);
    guest.disconnect()?;
    c.stop("nbd")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "a@one", "-c 'read -P 1 0 1M'")?;
    let keys = c.json("volume list")?["volumes"]
        .as_array()
        .map(|all| json!([all[0]["encryption_key"], all[1]["encryption_key"]]));
    assert_eq!((keys, &c.json("status")?["volumes"]["encrypted"]), (Some(json!(["next", null])), &json!(1)));
    ensure!(c.ok("get-event")?.contains("volume a was rekeyed to encryption key next"));
    Ok(())
}

#[test]
fn a_received_volume_does_not_decide_what_the_name_of_its_key_means_here() -> Result<()> {
    let c = with_key(cluster("encryption-two-sites", 1, 1, "1:1")?)?;
    c.sh("head -c 64K /dev/urandom >image; pstorage volume import -q v image --format raw --encrypt")?;
    c.sh("pstorage volume snapshot v@s; pstorage volume send v@s >stream; pstorage volume delete v --with-snapshots")?;
    // From here on, the cluster is the second site, which has its own key `default`.
    c.sh(&format!("mv {KEYS}/default {KEYS}/first-site"))?;
    add_key(&c, "default")?;
    c.sh("for n in 1 2 3 4; do pstorage volume receive v$n <stream; done; pstorage volume clone v1@s clone")?;
    c.ok("volume create own --size 1M --encrypt")?;
    c.sh("pstorage volume rekey v1 --encryption-key first-site; pstorage volume export -q v1 copy; cmp image copy")?;
    add_key(&c, "default")?;
    c.refused("volume create other --size 1M --encrypt", "differs from the one that other volumes have")
}

#[test]
fn other_users_cannot_read_the_export_of_an_encrypted_volume() -> Result<()> {
    let c = with_key(cluster("encryption-export-mode", 1, 1, "1:1")?)?;
    c.sh("pstorage volume create v --size 1M --encrypt; pstorage volume snapshot v@s")?;
    c.ok("volume create plain --size 1M")?;
    let mode = |volume, file| c.sh(&format!("umask 022; pstorage volume export -q {volume} {file}; stat -c %a {file}"));
    let cases = [
        ("v", "a.img", 600),
        ("v@s", "a.qcow2", 600),
        ("v", "a.vmdk", 600),
        ("plain", "b.img", 644),
        ("v", "b.img", 640),
    ];
    for (volume, file, expected) in cases {
        assert_eq!(mode(volume, file)?.lines().last(), Some(expected.to_string().as_str()), "{volume} to {file}");
    }
    ensure!(c.sh("umask 022; pstorage volume export -q v - 2>&1 >c.img")?.contains("other users can read"));
    Ok(())
}

#[test]
fn images_keep_their_content_and_their_holes() -> Result<()> {
    let c = with_key(cluster("encryption-images", 1, 1, "1:1")?)?;
    let image = [pattern(1, MIB), vec![0; 6 * MIB], pattern(2, MIB + 100)].concat();
    std::fs::write(c.path("odd.img"), &image)?;
    c.sh("cp odd.img padded.img; truncate -s %512 padded.img; qemu-img convert -O qcow2 padded.img disk.qcow2")?;
    for import in ["a odd.img --format raw --encrypt", "a disk.qcow2", "a - --format raw --encrypt <odd.img"] {
        c.sh(&format!(
            "pstorage volume import -q {import}; pstorage volume export -q a copy.img; cmp copy.img padded.img"
        ))?;
        assert_eq!(c.json("volume info a")?["encryption_key"], "default", "{import}");
    }
    c.sh("pstorage volume export -q a copy.qcow2; qemu-img compare copy.qcow2 padded.img")?;
    ensure!(used(&c, "a")? < Some(3 << 20));
    c.sh("pstorage volume resize a --size 1M --shrink; pstorage volume resize a --size 16M")?;
    io(&c, "a", "-c 'write -P 3 1 2000' -c 'write -z 700 10' -c 'discard 8k 1016k' -c 'write -P 4 15M 1M'")?;
    io(&c, "a", "-c 'read -P 3 1 699' -c 'read -P 0 700 10' -c 'read -P 3 710 1291' -c 'read -P 0 8k 14M'")?;
    let fio = "fio --name=v --ioengine=nbd --rw=randwrite --bsrange=512-512k --iodepth=16 --verify=crc32c --verify_state_save=0";
    c.sh(&format!("{fio} --uri='nbd+unix:///a?socket=nbd.sock'")).map(drop)
}

#[test]
fn snapshots_clones_and_streams_need_no_key_with_either_engine() -> Result<()> {
    let c = with_key(with_agents("encryption-snapshots")?)?;
    let without_key = |script: &str| c.sh(&format!("mv {KEYS} hidden; trap 'mv hidden {KEYS}' EXIT; {script}"));
    for v in ["native", "csnap"] {
        c.ok(&format!("volume create {v} --size 8M --encrypt"))?;
        io(&c, v, "-c 'write -P 1 0 1M'")?;
        without_key(&format!(
            "pstorage volume snapshot --engine {v} {v}@one; pstorage volume clone {v}@one {v}-clone"
        ))?;
        io(&c, v, "-c 'write -P 2 100 1000' -c 'discard 512k 512k'")?;
        io(&c, &format!("{v}-clone"), "-c 'write -P 3 4k 10'")?;
        without_key(&format!(
            "pstorage volume snapshot {v}@two; pstorage volume diff {v}@one @two; pstorage volume rollback {v}@one
             pstorage volume send -q {v}@one | pstorage volume receive {v}-copy
             pstorage volume send -q --from @one {v}@two | pstorage volume receive {v}-copy
             pstorage volume convert -q {v}; pstorage volume flatten -q {v}-clone"
        ))?;
        for export in [v.into(), format!("{v}@one"), format!("{v}-copy@one")] {
            io(&c, &export, "-c 'read -P 1 0 1M' -c 'read -P 0 1M 7M'")?;
        }
        io(&c, &format!("{v}-copy"), "-c 'read -P 1 0 100' -c 'read -P 2 100 1000' -c 'read -P 0 512k 512k'")?;
        io(&c, &format!("{v}-clone"), "-c 'read -P 1 0 4k' -c 'read -P 3 4k 10' -c 'read -P 1 4106 500k'")?;
    }
    c.sh("pstorage volume create old --size 1M --encrypt; pstorage volume create plain --size 1M")?;
    io(&c, "old", "-c 'write -P 5 0 1M'")?;
    c.sh("pstorage volume snapshot --engine csnap old@one; pstorage volume clone old@one young")?;
    ["old@one", "young"].iter().try_for_each(|export| io(&c, export, "-c 'read -P 5 0 1M'").map(drop))?;

    // A copy follows the sender's rekey.
    add_key(&c, "next")?;
    c.sh("pstorage volume rekey native --encryption-key next; pstorage volume snapshot native@three plain@one")?;
    c.sh("pstorage volume send -q --from @two native@three | pstorage volume receive native-copy")?;
    c.sh(&format!("pstorage volume clone old@one moved --encryption-key next; rm {KEYS}/default"))?;
    c.sh("for v in native-copy moved; do pstorage volume export -q $v $v.img; done")?;
    // It keeps its key if this host lacks the sender's new one.
    add_key(&c, "last")?;
    c.sh("pstorage volume rekey native --encryption-key last; pstorage volume snapshot native@four")?;
    c.sh(&format!(
        "rm {KEYS}/last; pstorage volume send -q --from @three native@four | pstorage volume receive native-copy"
    ))?;
    assert_eq!(c.json("volume info native-copy")?["encryption_key"], "next");
    c.refused("volume clone plain@one b --encryption-key next", "its clone cannot be")?;
    let receive = |stream: &str| c.sh(&format!("pstorage volume send -q {stream}"));
    assert_fails(receive("plain@one | pstorage volume receive native-copy"), "but the stream is not");
    assert_fails(receive("--from @two native@three | pstorage volume receive plain"), "is not encrypted");
    assert_fails(receive("--from @two native@three | pstorage volume receive csnap-copy"), "another volume's key");
    Ok(())
}

#[test]
fn an_encrypted_lun_passes_the_tests_of_reads_and_writes() -> Result<()> {
    let mut c = cluster("encryption-iscsi", 1, 1, "1:1")?;
    add_key(&c, "default")?;
    c.sh("pstorage volume create a --size 16M --encrypt; pstorage iscsi create -n t; pstorage iscsi lun-add -t t -l 0 --volume a")?;
    c.start_gateway("iscsi", &format!("iscsi serve -t t --portal {}", c.address(1)))?;
    let tests = "SCSI.CompareAndWrite.Simple,SCSI.CompareAndWrite.Miscompare,SCSI.CompareAndWrite.Unwritten,SCSI.Unmap.Simple,\
                 SCSI.WriteVerify16.Simple,SCSI.WriteSame16.Check";
    let url = format!("iscsi://{}/iqn.2014-06.com.pstorage:t/0", c.address(1));
    // On a busy machine, all of them together take longer than one command may.
    let run = |test| c.sh(&format!("iscsi-test-cu --dataloss --test={test} {url}"));
    let output = tests.split(',').map(run).collect::<Result<String>>()?;
    ensure!(output.matches("passed").count() >= 6 && !output.contains("FAILED"), "{output}");
    Ok(())
}

#[test]
fn vhost_user_and_copies_of_the_file_show_the_same_plain_text() -> Result<()> {
    let mut c = with_key(cluster("encryption-vhost", 1, 1, "1:1")?)?;
    c.sh("pstorage volume create a --size 1M --encrypt; pstorage volume create tiny --size 512 --encrypt")?;
    c.start_gateway("vhost", "vhost-user a --socket vhost.sock")?;
    let (mut guest, data) = (VhostClient::connect(&c.path("vhost.sock"), 8192, 1)?, pattern(1, 8192));
    guest.write(512, &data)?;
    ensure!(guest.read(512)? == data && guest.read(64 << 10)? == [0; 8192]);
    drop(guest);
    c.stop("vhost")?;
    c.sh("pstorage fs get /.volumes/a stored")?;
    ensure!(!std::fs::read(c.path("stored"))?.windows(32).any(|window| window == &data[..32]), "it is stored plain");

    write(&c, "tiny", 0, &data[..512])?;
    c.sh("pstorage fs cp /.volumes/a /saved; pstorage fs cp /saved /.volumes/b; pstorage fs cp -a /.volumes/a /.volumes/c
          pstorage fs cp /.volumes/tiny /.volumes/tiny-copy")?;
    for (volume, offset, length) in [("a", 512, 8192), ("b", 512, 8192), ("c", 512, 8192), ("tiny-copy", 0, 512)] {
        let read = NbdClient::connect(&c.path("nbd.sock"), volume)?.run(Request::Read { offset, length })?;
        ensure!(read == data[..length as usize], "{volume} differs");
    }
    Ok(())
}

#[test]
fn linked_clones_of_proxmox_are_encrypted_if_their_template_is() -> Result<()> {
    let c = cluster("encryption-proxmox", 1, 1, "1:1")?;
    add_key(&c, "default")?;
    let proxmox = "mkdir -p pve; 2>&1 pstorage proxmox --storage s --pve-dir pve";
    for (n, option, key) in [(1, "--encryption-key default", json!("default")), (2, "", json!(null))] {
        c.sh(&format!(
            "{proxmox} create vm-{n}-disk-0 --size 1M {option}; {proxmox} rename vm-{n}-disk-0 base-{n}-disk-0"
        ))?;
        let output = c.sh(&format!("{proxmox} clone base-{n}-disk-0 vm-{n}-disk-1 --encryption-key default"))?;
        assert_eq!(output.contains("is not encrypted"), key.is_null(), "{output}");
        for disk in [format!("base-{n}-disk-0"), format!("vm-{n}-disk-1")] {
            assert_eq!(c.json(&format!("volume info s.{disk}"))?["encryption_key"], key);
        }
    }
    Ok(())
}
