//! The bytes of an iSCSI connection, which any host that reaches a portal can send. An input starts with a byte of options.

use super::{Target, cdb};
use block::{Access, Backend, Event, Handle, Request, Tag};
use iscsi::config::{self, Secret};
use iscsi::{Config, Endpoints, Engine};
use std::time::{Duration, Instant};

/// The target requires CHAP, with a secret that the input does not know.
const CHAP: u8 = 0x01;
/// Storage answers only after the input has ended.
const STALLED: u8 = 0x02;
/// The input arrives seven bytes at a time.
const TRICKLE: u8 = 0x04;
const NAMES: &str = "InitiatorName=i\0TargetName=iqn.2014-06.com.pstorage:t\0";

pub fn all() -> Vec<Target> {
    vec![Target { name: "iscsi", seeds, fix_up: Some(number_commands), run }]
}

/// `fields` are the 32-bit words from offset 16 on.
fn pdu(opcode: u8, flags: u8, fields: &[u32], data: &[u8]) -> Vec<u8> {
    let mut pdu = [&[opcode, flags, 0, 0][..], &(data.len() as u32).to_be_bytes(), &[0; 8]].concat();
    pdu.extend(fields.iter().flat_map(|field| field.to_be_bytes()));
    pdu.resize(48, 0);
    pdu.extend(data);
    pdu.resize(pdu.len().next_multiple_of(4), 0);
    pdu
}

fn seeds() -> Vec<Vec<u8>> {
    let login = |flags, keys: &str| pdu(0x43, flags, &[1], keys.as_bytes());
    let keys = format!("{NAMES}InitialR2T=No\0FirstBurstLength=512\0MaxBurstLength=512\0HeaderDigest=None\0");
    let session = [login(0x87, &keys), pdu(0x01, 0x81, &[1], &[])].concat();
    let read = pdu(0x01, 0xc1, &[2, 1024, 0, 0, 0x2800_0000, 0, 0x0200_0000], &[]);
    let write = [
        pdu(0x01, 0x21, &[3, 1024, 0, 0, 0x2a00_0000, 0, 0x0200_0000], &[1; 500]),
        pdu(0x05, 0x80, &[3, u32::MAX, 0, 0, 0, 0, 500], &[1; 12]),
        pdu(0x05, 0x80, &[3, 0, 0, 0, 0, 0, 512], &[1; 512]),
    ];
    let text = [pdu(0x04, 0x40, &[4, u32::MAX], b"SendTar"), pdu(0x04, 0x80, &[4, 1], b"gets=All\0")].concat();
    let chap = [
        login(0x41, NAMES),
        login(0x81, "AuthMethod=CHAP\0"),
        login(0x81, "CHAP_A=7,5\0"),
        login(0x81, "CHAP_N=user\0CHAP_R=0bAAAA\0CHAP_I=1\0CHAP_C=0x01\0"),
    ];
    let (ping, logout) = (pdu(0x00, 0x80, &[5, u32::MAX], b"ping"), pdu(0x46, 0x80, &[6], &[]));
    let manage = |function: u8| pdu(0x42, 0x80 | function, &[7, 2], &[]);
    let mut seeds = vec![
        [&[CHAP][..], &chap.concat()].concat(),
        [&[CHAP][..], &login(0x87, "InitiatorName=i\0SessionType=Discovery\0"), &text, &logout].concat(),
        [&[TRICKLE][..], &session, &read, &write.concat(), &text, &ping, &logout].concat(),
        [&[STALLED][..], &session, &read, &write[0], &manage(1), &manage(5), &write[1], &read, &manage(7)].concat(),
    ];
    seeds.iter_mut().for_each(number_commands);
    seeds
}

/// The length of the PDU at the start of `bytes`, without digests.
fn pdu_length(bytes: &[u8]) -> Option<usize> {
    let [_, _, _, _, words, a, b, c, ..] = *bytes.first_chunk::<48>()?;
    Some(48 + 4 * usize::from(words) + u32::from_be_bytes([0, a, b, c]).next_multiple_of(4) as usize)
}

/// Sets CmdSN, without which a command is ignored.
#[expect(clippy::ptr_arg, reason = "the signature is shared with fix-ups that resize the input")]
fn number_commands(input: &mut Vec<u8>) {
    let (mut at, mut cmd_sn) = (1, 0u32);
    while let Some(length) = input.get(at..).and_then(pdu_length) {
        input[at + 24..at + 28].copy_from_slice(&cmd_sn.to_be_bytes());
        cmd_sn += u32::from(matches!(input[at], 0x00..=0x02 | 0x04 | 0x06));
        at += length;
    }
}

/// An empty device, which fails after a number of requests.
#[derive(Default)]
struct Storage {
    events: Vec<Event>,
    requests: usize,
    open: usize,
    invalid: Option<String>,
}

impl Backend for Storage {
    fn list(&mut self, tag: Tag) {
        self.events.push(Event::Listed { tag, result: Ok(Vec::new()) });
    }

    fn open(&mut self, tag: Tag, _: &str, _: Access) {
        self.open += 1;
        self.events.push(Event::Opened { tag, result: Ok((Handle(0), cdb::device(Handle(0)))) });
    }

    fn submit(&mut self, tag: Tag, handle: Handle, request: Request) {
        self.requests += 1;
        let reply = cdb::execute(handle, &request).map_err(|e| self.invalid = Some(e)).ok();
        let result = reply.filter(|_| self.requests < 32).ok_or(block::Error::NoSpace);
        self.events.push(Event::Completed { tag, result });
    }

    fn close(&mut self, _: Handle) {
        self.open -= 1;
    }

    fn take_events(&mut self, events: &mut Vec<Event>) {
        events.append(&mut self.events);
    }

    fn is_idle(&self) -> bool {
        self.open == 0 && self.events.is_empty()
    }
}

fn settle(engine: &mut Engine, storage: &mut Storage, output: &mut Vec<u8>, is_stalled: bool) {
    loop {
        while let Some(id) = engine.next_changed() {
            engine.send(id, output);
        }
        engine.submit(storage);
        if is_stalled || storage.events.is_empty() {
            return;
        }
        storage.events.drain(..).for_each(|event| engine.on_event(event));
    }
}

fn target(has_chap: bool) -> Result<config::Target, config::Error> {
    let mut target = config::Target::new("t", None)?;
    target.add_lun(0, "disk", false)?;
    if has_chap {
        target.add_account("user", Secret::new("a-secret-of-the-host".into())?)?;
    }
    Ok(target)
}

fn run(input: &[u8]) -> Result<(), String> {
    let Some((options, input)) = input.split_first() else { return Ok(()) };
    let (portal, now) = (([127, 0, 0, 1], 3260).into(), Instant::now());
    let target = target(options & CHAP != 0).map_err(|e| e.to_string())?;
    let (mut engine, mut storage) = (Engine::new(Config::new(target, vec![portal]), now), Storage::default());
    let mut output = Vec::new();
    settle(&mut engine, &mut storage, &mut output, false);
    let id = engine.accept(Endpoints { portal, local: portal, peer: portal }, now).ok_or("not accepted")?;
    for mut chunk in input.chunks(if options & TRICKLE != 0 { 7 } else { 4096 }) {
        engine.receive(id, &mut chunk, now);
        settle(&mut engine, &mut storage, &mut output, options & STALLED != 0);
        if options & CHAP != 0 && !engine.sessions().is_empty() {
            return Err("a session began without the secret".into());
        }
    }
    settle(&mut engine, &mut storage, &mut output, false);
    engine.shut_down(now);
    engine.run_timers(now + Duration::from_secs(10));
    settle(&mut engine, &mut storage, &mut output, false);
    if !engine.is_finished() || !storage.is_idle() {
        return Err("the target did not shut down".into());
    }
    let has_digests = input.windows(6).any(|text| text == b"CRC32C");
    let mut rest = &output[..];
    while !has_digests && !rest.is_empty() {
        let length = pdu_length(rest).filter(|_| rest[0] & 0xe0 == 0x20);
        rest = length.and_then(|length| rest.get(length..)).ok_or("the target sent a malformed PDU")?;
    }
    storage.invalid.map_or(Ok(()), Err)
}
