//! An initiator that sends whatever PDUs a test builds. It shares no code with the target.

use crate::fixture::{Fixture, IQN};
use checksum::crc32c;
use iscsi::ConnectionId;

pub const INITIATOR: &str = "iqn.2026-01.com.example:host";
pub const NO_TAG: u32 = u32::MAX;
/// The flags of a login request that asks to go from the operational stage to the full feature phase.
pub const FINISH: u8 = 0x87;

#[derive(Clone, Debug)]
pub struct Pdu {
    pub header: [u8; 48],
    pub data: Vec<u8>,
}

impl Pdu {
    pub fn new(opcode: u8, flags: u8, tag: u32) -> Pdu {
        Pdu { header: [0; 48], data: Vec::new() }.bytes(0, &[opcode, flags]).set(16, tag)
    }

    pub fn read(tag: u32, lba: u64, length: u32) -> Pdu {
        Pdu::new(0x01, 0xc1, tag).set(20, length).bytes(32, &[0x88]).bytes(34, &lba.to_be_bytes()).set(42, length / 512)
    }

    pub fn write(tag: u32, lba: u64, length: u32) -> Pdu {
        Pdu::read(tag, lba, length).bytes(1, &[0xa1]).bytes(32, &[0x8a])
    }

    pub fn data_out(tag: u32, transfer_tag: u32, data_sn: u32, offset: u32, data: &[u8], is_final: bool) -> Pdu {
        Pdu::new(0x05, u8::from(is_final) << 7, tag).set(20, transfer_tag).set(36, data_sn).set(40, offset).data(data)
    }

    pub fn bytes(mut self, at: usize, bytes: &[u8]) -> Pdu {
        self.header[at..at + bytes.len()].copy_from_slice(bytes);
        self
    }

    pub fn set(self, at: usize, value: u32) -> Pdu {
        self.bytes(at, &value.to_be_bytes())
    }

    pub fn data(self, data: &[u8]) -> Pdu {
        Pdu { data: data.to_vec(), ..self }.set(4, data.len() as u32)
    }

    /// The keys are separated by spaces.
    pub fn text(self, keys: &str) -> Pdu {
        self.data(keys.split_whitespace().flat_map(|pair| [pair, "\0"]).collect::<String>().as_bytes())
    }

    pub fn get(&self, at: usize) -> u32 {
        u32::from_be_bytes(self.header[at..at + 4].try_into().unwrap())
    }

    pub fn keys(&self) -> String {
        String::from_utf8_lossy(&self.data).replace('\0', " ").trim_end().to_owned()
    }

    pub fn value(&self, key: &str) -> String {
        self.keys().split(' ').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('=')).unwrap().to_owned()
    }

    pub fn login_status(&self) -> u32 {
        self.get(36) >> 16
    }

    /// The sense key, code and qualifier as one number, or 0 for a good status.
    #[track_caller]
    pub fn sense(&self) -> u32 {
        match (self.header[0], self.header[3]) {
            (0x21 | 0x25, 0) => 0,
            (0x21, 2) => u32::from_be_bytes([0, self.data[4], self.data[14], self.data[15]]),
            _ => panic!("{self:?}"),
        }
    }
}

pub struct Initiator {
    fixture: Fixture,
    pub id: ConnectionId,
    pub isid: u8,
    pub cmd_sn: u32,
    pub has_digests: bool,
    stat_sn: u32,
}

impl Initiator {
    pub fn connect(fixture: &Fixture) -> Initiator {
        let id = fixture.accept().unwrap();
        // The numbers wrap around in most tests.
        Initiator {
            fixture: fixture.clone(),
            id,
            isid: id.0 as u8,
            cmd_sn: u32::MAX - 1,
            has_digests: false,
            stat_sn: 0,
        }
    }

    /// Logs in without authentication, and clears the first unit attention of LUN 0.
    #[track_caller]
    pub fn session(fixture: &Fixture, keys: &str) -> Initiator {
        let mut initiator = Initiator::connect(fixture);
        assert_eq!(initiator.first_login(FINISH, keys).login_status(), 0);
        initiator.has_digests = keys.contains("CRC32C");
        assert_eq!(initiator.test_unit_ready(0), 0x06_29_00);
        initiator
    }

    pub fn login_request(&self, flags: u8) -> Pdu {
        Pdu::new(0x43, flags, 1).bytes(8, &[0x80, 0, 0, 0, 0, self.isid])
    }

    #[track_caller]
    pub fn login(&mut self, flags: u8, keys: &str) -> Pdu {
        self.ask(self.login_request(flags).text(keys))
    }

    #[track_caller]
    pub fn first_login(&mut self, flags: u8, keys: &str) -> Pdu {
        self.login(flags, &format!("InitiatorName={INITIATOR} TargetName={IQN} {keys}"))
    }

    #[track_caller]
    pub fn test_unit_ready(&mut self, lun: u8) -> u32 {
        self.ask(Pdu::new(0x01, 0x81, 1000).bytes(9, &[lun])).sense()
    }

    /// Numbers the PDU and adds its digests.
    pub fn encode(&mut self, pdu: Pdu) -> Vec<u8> {
        let pdu = pdu.set(24, self.cmd_sn);
        if pdu.header[0] & 0x40 == 0 && pdu.header[0] != 0x05 {
            self.cmd_sn = self.cmd_sn.wrapping_add(1);
        }
        let mut bytes = Vec::new();
        for mut part in [pdu.header.to_vec(), pdu.data].into_iter().filter(|part| !part.is_empty()) {
            part.resize(part.len().next_multiple_of(4), 0);
            bytes.extend(&part);
            if self.has_digests {
                bytes.extend(crc32c(&part).to_le_bytes());
            }
        }
        bytes
    }

    /// Returns the number of bytes that the target has not read.
    pub fn send_bytes(&mut self, mut bytes: &[u8]) -> usize {
        loop {
            let before = bytes.len();
            self.fixture.change(|state| state.engine.receive(self.id, &mut bytes, state.now));
            if bytes.is_empty() || bytes.len() == before {
                return bytes.len();
            }
        }
    }

    pub fn send(&mut self, pdu: Pdu) {
        let bytes = self.encode(pdu);
        self.send_bytes(&bytes);
    }

    /// Returns the PDUs that have arrived, after checking their digests and StatSN.
    pub fn receive(&mut self) -> Vec<Pdu> {
        let bytes = self.fixture.change(|state| std::mem::take(&mut state.wires.entry(self.id).or_default().bytes));
        let (mut rest, mut pdus) = (&bytes[..], Vec::new());
        let take = |rest: &mut &[u8], length: usize| {
            let part = rest.split_off(..length.next_multiple_of(4)).unwrap();
            if self.has_digests && length > 0 {
                assert_eq!(rest.split_off(..4).unwrap(), crc32c(part).to_le_bytes());
            }
            part[..length].to_vec()
        };
        while !rest.is_empty() {
            let mut pdu = Pdu { header: take(&mut rest, 48).try_into().unwrap(), data: Vec::new() };
            pdu.data = take(&mut rest, pdu.get(4) as usize);
            if pdu.header[0] != 0x25 || pdu.header[1] & 1 == 1 {
                assert_eq!(pdu.get(24), self.stat_sn, "{pdu:?}");
                let is_status = pdu.header[0] != 0x31 && (pdu.header[0], pdu.get(16)) != (0x20, NO_TAG);
                self.stat_sn += u32::from(is_status);
            }
            pdus.push(pdu);
        }
        pdus
    }

    #[track_caller]
    pub fn receive_one(&mut self) -> Pdu {
        let mut pdus = self.receive();
        assert_eq!(pdus.len(), 1, "{pdus:?}");
        pdus.remove(0)
    }

    #[track_caller]
    pub fn ask(&mut self, pdu: Pdu) -> Pdu {
        self.send(pdu);
        self.receive_one()
    }

    pub fn is_closed(&self) -> bool {
        self.fixture.change(|state| state.closed.contains(&self.id))
    }
}
