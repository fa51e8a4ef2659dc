//! The names of a logical unit. Hosts find their disks by them, so they must never change for a given device id.

use crate::Port;
use crate::unit::Unit;
use block::Info;

pub(super) const VENDOR: &[u8; 8] = b"PSTORAGE";

const BINARY: u8 = 1;
const ASCII: u8 = 2;
const UTF8: u8 = 3;

/// The unit serial number of the device with this id.
pub fn serial_number(id: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(id))
}

/// A locally assigned NAA name (format 3), whose 60 bits depend on the whole id. The other formats need an IEEE company id.
fn naa(id: [u8; 16]) -> u64 {
    // An odd multiplier spreads each half over the high bits, which are the ones kept.
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let id = u128::from_be_bytes(id);
    let mixed = (((id >> 64) as u64).wrapping_mul(MULTIPLIER) ^ id as u64).wrapping_mul(MULTIPLIER);
    3 << 60 | mixed >> 4
}

/// What follows the vendor in the T10 vendor id of the device with this id, unless its logical unit is given another.
pub fn default_t10_dev_id(id: [u8; 16]) -> String {
    // ESXi and Hyper-V may compare only the first eight characters after the vendor, and the ids of one cluster differ
    // only at their end. The prefix is the 32 bits that follow the NAA format.
    format!("{:08x}{}", (naa(id) >> 28) as u32, serial_number(id))
}

fn designator(code_set: u8, kind: u8, value: &[u8]) -> Vec<u8> {
    [&[code_set, kind, 0, value.len() as u8], value].concat()
}

/// The designation descriptors of the logical unit: NAA and T10 vendor id.
pub(super) fn unit_designators(unit: &Unit, info: &Info) -> [Vec<u8>; 2] {
    let t10_dev_id = unit.t10_dev_id.clone().unwrap_or_else(|| default_t10_dev_id(info.id));
    let vendor_id = [VENDOR, t10_dev_id.as_bytes()].concat();
    [designator(BINARY, 0x03, &naa(info.id).to_be_bytes()), designator(ASCII, 0x01, &vendor_id)]
}

/// The designation descriptors of the target port and the target device.
pub(super) fn port_designators(port: &Port) -> [Vec<u8>; 4] {
    let protocol = port.protocol << 4;
    let number = |kind, number: u16| designator(protocol | BINARY, kind, &u32::from(number).to_be_bytes());
    let name = |kind, name: &str| {
        let mut value = name.as_bytes()[..name.len().min(251)].to_vec();
        value.resize((value.len() + 1).next_multiple_of(4), 0);
        designator(protocol | UTF8, kind, &value)
    };
    [number(0x94, port.number), number(0x95, port.number), name(0x98, &port.name), name(0xa8, &port.device_name)]
}
