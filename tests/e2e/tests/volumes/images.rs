//! `volume import` and `volume export` with imperfect input, and when they are interrupted.

use crate::{MIB, cluster, empty_cluster};
use anyhow::Result;
use serde_json::{Value, json};
use std::io::Write;
use std::process::Stdio;
use testkit::manual_cluster::{ManualCluster, pattern};

fn names(c: &ManualCluster) -> Result<Value> {
    Ok(c.json("volume list")?["volumes"].as_array().into_iter().flatten().map(|v| v["name"].clone()).collect())
}

#[test]
fn a_failed_import_leaves_the_old_content_and_no_new_volume() -> Result<()> {
    let mut c = empty_cluster("import-failures")?;
    c.limit_disk("cs1", 200)?;
    c.create(1, 1, "1:1")?;
    std::fs::write(c.path("old.img"), pattern(1, 2 * MIB))?;
    c.sh("pstorage volume import v old.img; qemu-img create -f qcow2 -u -b gone.qcow2 -F qcow2 overlay.qcow2 4M")?;
    let assert_unchanged = |c: &ManualCluster| {
        assert_eq!(names(c)?, json!(["v"]));
        c.sh("pstorage volume export v - | cmp - old.img").map(drop)
    };
    c.refused("volume import v overlay.qcow2 --format qcow2", "gone.qcow2")?;
    assert_unchanged(&c)?;

    for (name, signal) in [("v", "INT"), ("v", "KILL"), ("new", "INT"), ("new", "KILL")] {
        let mut import = c.command(&format!("volume import {name} -")).stdin(Stdio::piped()).spawn()?;
        // More than a pipe holds, so the copy has begun when this returns.
        let written = import.stdin.as_mut().map(|pipe| pipe.write_all(&pattern(2, 6 * MIB)));
        let pipe = import.stdin.take();
        c.sh(&format!("kill -{signal} {}", import.id()))?;
        assert!(!import.wait()?.success() && written.is_some_and(|result| result.is_ok()));
        drop(pipe);
        assert_unchanged(&c)?;
    }

    let full = c.sh("head -c 300M /dev/urandom | pstorage volume import v - --replicas 1:1 --iops 7");
    assert!(full.as_ref().is_err_and(|e| e.to_string().contains("the volume is unchanged")), "{full:?}");
    assert_eq!(c.json("volume info v")?["iops_limit"], Value::Null);
    c.sh("head -c 150M /dev/zero | tr '\\0' x >large.img; qemu-img convert -f raw -O qcow2 large.img large.qcow2")?;
    for image in ["large.img", "large.qcow2"] {
        let errors = c.run(&format!("volume import v {image}"))?.stderr;
        assert!(errors.matches("no space left").count() == 1 && !errors.contains("qemu-img"), "{errors}");
    }
    assert_unchanged(&c)
}

#[test]
fn an_import_keeps_the_identity_and_the_settings_of_a_volume() -> Result<()> {
    let mut c = cluster("import-identity", 1, 1, "1:1")?;
    std::fs::write(c.path("disk.img"), pattern(1, MIB))?;
    c.sh("pstorage volume create v --size 2M --iops 900 --durability sync --failure-domain disk
        pstorage iscsi create -n t; pstorage iscsi lun-add -t t -l 0 --volume v")?;
    let mut seen = Vec::new();
    for _ in 0..3 {
        c.start_gateway("gateway", &format!("iscsi serve -t t --portal {}", c.address(1)))?;
        let serial = c.sh(&format!("iscsi-inq -e 1 -c 128 iscsi://{}/iqn.2014-06.com.pstorage:t/0", c.address(1)))?;
        if seen.is_empty() {
            c.refused("volume import v disk.img", "it is attached")?;
        }
        c.stop("gateway")?;
        let settings = c.json("volume info v")?;
        let settings = ["size", "iops_limit"].map(|key| settings[key].clone());
        seen.push((serial, settings, c.json("get-attr -p /.volumes/v")?, c.json("iscsi list")?));
        c.ok("volume import v disk.img")?;
    }
    assert!(seen.iter().all(|later| *later == seen[0]), "{seen:#?}");
    assert_eq!(names(&c)?, json!(["v"]));
    c.sh("truncate -s 2M disk.img; pstorage volume export v - | cmp - disk.img").map(drop)
}

#[test]
fn exports_have_the_exact_size_and_their_own_name() -> Result<()> {
    let c = cluster("export-sizes", 1, 1, "1:1")?;
    std::fs::write(c.path("odd.img"), pattern(1, MIB + 700))?;
    assert_eq!(c.json("volume import v odd.img")?["size"], MIB + 1024);
    c.sh(&format!("truncate -s {} odd.img; mkdir out", MIB + 1024))?;
    for (extension, format) in
        ["raw", "qcow2", "qed", "vmdk", "vdi", "vhdx"].map(|f| (f, f)).into_iter().chain([("vhd", "vpc")])
    {
        let path = format!("out/disk.{extension}");
        c.sh(&format!("pstorage volume export v {path}; qemu-img compare -f raw -F {format} odd.img {path}"))?;
        let info: Value = serde_json::from_str(&c.sh(&format!("qemu-img info --output=json -f {format} {path}"))?)?;
        assert_eq!(info["virtual-size"], MIB + 1024, "{format}");
        assert_eq!(c.json(&format!("volume import {format} {path}"))?["size"], MIB + 1024, "{format}");
    }
    c.sh("grep -aq ' SPARSE \"disk.vmdk\"' out/disk.vmdk; ! grep -r pstorage-export out")?;
    assert_eq!(std::fs::read_dir(c.path("out"))?.count(), 7);
    Ok(())
}

/// Returns a cluster with `disk.raw`, a disk of 1 MiB that has no signature and does not compress, and `$TMPDIR` for scripts.
fn with_disk(test: &str) -> Result<ManualCluster> {
    let c = cluster(test, 1, 1, "1:1")?;
    c.sh("(head -c 512 /dev/zero; head -c 1048064 /dev/urandom) > disk.raw; mkdir tmp")?;
    Ok(c)
}

/// Checks that each pair of arguments is refused with its text, and reports all that are not.
fn assert_refused(c: &ManualCluster, cases: &[(&str, &str)]) {
    let results =
        cases.iter().enumerate().map(|(n, (file, text))| c.refused(&format!("volume import bad{n} {file}"), text));
    let failures: Vec<String> = results.filter_map(|result| Some(result.err()?.to_string())).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Imports each of the arguments, and compares the volume with a file.
fn import_all(c: &ManualCluster, expected: &str, all: &[&str]) -> Result<()> {
    all.iter().try_for_each(|arguments| {
        c.sh(&format!(
            "TMPDIR=tmp pstorage volume import good {arguments}; pstorage volume export good - | cmp - {expected}
            pstorage volume delete good; test -z \"$(ls tmp)\""
        ))
        .map(drop)
    })
}

#[test]
fn truncated_images_are_refused() -> Result<()> {
    let c = with_disk("import-truncated")?;
    c.sh("convert() { format=$1; file=$2; shift 2; qemu-img convert -f raw -O $format \"$@\" disk.raw $file; }
        for format in qcow2 qed vmdk vdi; do convert $format disk.$format; done
        convert vhdx disk.vhdx -o block_size=1M; convert vmdk stream.vmdk -o subformat=streamOptimized
        convert vpc disk.vhd -o force_size; convert vpc fixed.vhd -o force_size,subformat=fixed
        convert vmdk split.vmdk -o subformat=twoGbMaxExtentSparse; convert vmdk flat.vmdk -o subformat=monolithicFlat
        qemu-img create -f qcow2 -F qcow2 -b disk.qcow2 overlay.qcow2; /sbin/mkfs.ext4 -q ext4.img 2M")?;
    import_all(&c, "disk.raw", &["stream.vmdk", "split.vmdk -f vmdk", "flat.vmdk -f vmdk", "overlay.qcow2 -f qcow2"])?;
    import_all(&c, "ext4.img", &["ext4.img"])?;
    c.sh("truncate -s -1 disk.qcow2 disk.qed disk.vmdk disk.vdi disk.vhdx split-s001.vmdk flat-flat.vmdk ext4.img
        truncate -s 600K stream.vmdk disk.vhd fixed.vhd; gzip -k ext4.img")?;
    let files = "disk.qcow2,disk.qed,disk.vmdk,disk.vdi,disk.vhdx,disk.vhd,fixed.vhd,stream.vmdk,ext4.img,ext4.img.gz,\
                 split.vmdk -f vmdk,flat.vmdk -f vmdk,overlay.qcow2 -f qcow2";
    assert_refused(&c, &files.split(',').map(|file| (file, "truncated")).collect::<Vec<_>>());
    assert_eq!(names(&c)?, json!([]));
    assert!(c.sh("pstorage volume import v ext4.img --format raw 2>&1")?.contains("may be truncated"));
    Ok(())
}

#[test]
fn other_files_become_disks_only_on_request() -> Result<()> {
    let c = with_disk("import-foreign")?;
    c.sh("echo '<html><body>404 Not Found</body></html>' > page.qcow2; seq 99999 | head -c 64K > text; xz -k text
        (echo %PDF-1.4; cat disk.raw) > manual; : > empty; tar cf documents.tar text manual
        qemu-img create -f qcow2 -F raw -b \"$PWD/disk.raw\" overlay.qcow2; tar cf overlay.tar overlay.qcow2
        printf '# Disk DescriptorFile\\ncreateType=\"vmfs\"\\nRW 2048 VMFS \"%s\"\\n' \"$PWD/disk.raw\" > host.vmdk
        qemu-img create -f qcow2 -F qcow2 -u -b loop.qcow2 loop 1M; mv loop loop.qcow2
        tar cf host.ova host.vmdk; qemu-img convert -O vmdk -o subformat=twoGbMaxExtentSparse disk.raw split.vmdk")?;
    assert_refused(
        &c,
        &[
            ("page.qcow2", "an HTML page, not a disk image"),
            ("text", "text, not a disk image"),
            ("text.xz", "text, not a disk image"),
            ("manual", "a PDF document"),
            ("empty", "empty"),
            ("documents.tar", "no disk image"),
            ("split-s001.vmdk", "import the descriptor"),
            ("loop.qcow2 -f qcow2", "form a loop"),
            ("host.vmdk", "refers to other files"),
            ("host.ova -f vmdk", "did not come with it"),
            ("overlay.tar -f qcow2", "did not come with it"),
        ],
    );
    assert_eq!(names(&c)?, json!([]));
    import_all(&c, "text", &["text --format raw", "documents.tar --member text --format raw"])?;
    import_all(&c, "documents.tar", &["documents.tar --format raw"])
}

#[test]
fn compressed_files_and_archives_are_unpacked_unless_they_are_truncated() -> Result<()> {
    let c = with_disk("import-packed")?;
    c.sh("truncate -s 2M disk.raw; echo end >> disk.raw; truncate -s 3M disk.raw; echo '<Envelope/>' > vm.ovf
        convert() { format=$1; file=$2; shift 2; qemu-img convert -f raw -O $format \"$@\" disk.raw $file; }
        convert qcow2 disk.qcow2; convert vpc fixed.vhd -o force_size,subformat=fixed; mkdir vm
        convert vmdk disk.vmdk -o subformat=streamOptimized; convert vmdk vm/split.vmdk -o subformat=twoGbMaxExtentSparse
        (head -c 1000 disk.raw | gzip; tail -c +1001 disk.raw | gzip) > disk.gz
        xz -0 -k disk.qcow2 fixed.vhd; zstd -q disk.raw; bzip2 -1 -k disk.raw; zip -qr split.zip vm vm.ovf
        tar cf vm.ova vm.ovf disk.vmdk; tar czSf gnu.tgz disk.raw; tar cSf pax.tar --format=posix vm.ovf disk.raw
        tar cf two.tar disk.qcow2 disk.vmdk; head -c 1024 vm.ova > cut.ova")?;
    let files =
        ["disk.gz", "disk.qcow2.xz", "fixed.vhd.xz", "disk.raw.zst", "disk.raw.bz2", "split.zip", "vm.ova", "gnu.tgz"];
    import_all(&c, "disk.raw", &files)?;
    let others = ["pax.tar", "- < split.zip", "- < gnu.tgz", "- < disk.qcow2", "two.tar --member disk.vmdk"];
    import_all(&c, "disk.raw", &others)?;
    c.sh("xz -F lzma -0 < disk.raw > fast.lzma; xz -F lzma --lzma1=dict=3MiB,lc=1 < disk.qcow2 > odd.lzma
        (cat disk.gz; head -c 200000 /dev/zero) > padded.gz; (cat disk.gz; echo more) > more.gz
        (cat disk.gz; printf '{}FWx0' ; head -c 12 /dev/zero) > signed.gz; head -c -3 fast.lzma > cut.lzma
        head -c 4096 /dev/zero | tr '\\0' '\\377' > disk.br")?;
    import_all(&c, "disk.raw", &["fast.lzma", "- < odd.lzma", "padded.gz", "signed.gz"])?;
    assert_refused(&c, &[("cut.lzma", "truncated"), ("more.gz", "after its end"), ("disk.br", "--format raw")]);
    c.sh(&format!("truncate -s -3 {}; truncate -s 600K vm.ova pax.tar", files.join(" ")))?;
    assert_refused(
        &c,
        &files.iter().chain(&["pax.tar", "cut.ova"]).map(|file| (*file, "truncated")).collect::<Vec<_>>(),
    );
    assert_refused(
        &c,
        &[("two.tar", "`disk.qcow2`, `disk.vmdk` with --member"), ("two.tar --member x", "no file `x`")],
    );
    assert_eq!(names(&c)?, json!([]));
    Ok(())
}
