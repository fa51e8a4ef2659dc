//! The headers and allocation tables of the disk images that `volume import` reads.

use super::Target;

pub fn all() -> Vec<Target> {
    vec![Target { name: "image", seeds, fix_up: None, run }]
}

fn image(size: usize, fields: &[(usize, &[u8])]) -> Vec<u8> {
    let mut image = vec![0; size];
    fields.iter().for_each(|(at, value)| image[*at..][..value.len()].copy_from_slice(value));
    image
}

/// Small images with one block of data each, and two raw disks.
fn seeds() -> Vec<Vec<u8>> {
    let qcow2 =
        [(0, &b"QFI\xfb\0\0\0\x03"[..]), (23, &[9]), (30, &[2]), (39, &[1]), (46, &[2]), (518, &[4]), (1030, &[6])];
    let qed = [(0, &b"QED\0"[..]), (5, &[2]), (8, &[1]), (41, &[2]), (49, &[2]), (513, &[4]), (1025, &[6])];
    let vmdk = [(0, &b"KDMV"[..]), (12, &[1]), (20, &[1]), (44, &[1]), (56, &[1]), (512, &[2]), (1024, &[3])];
    let vdi = [(64, &b"\x7f\x10\xda\xbe"[..]), (341, &[2]), (345, &[6]), (369, &[2]), (377, &[2]), (384, &[1])];
    let vhd_header = [(0, &b"conectix"[..]), (22, &[2]), (54, &[2]), (63, &[3]), (2560, b"conectix")];
    let vhd_table = [(512, &b"cxsparse"[..]), (534, &[6]), (543, &[1]), (546, &[2]), (1539, &[3])];
    vec![
        image(2048, &qcow2),
        image(2048, &qed),
        image(2048, &vmdk),
        image(2048, &vdi),
        image(3072, &[vhd_header, vhd_table].concat()),
        b"# Disk DescriptorFile\nRW 8 FLAT \"a\" 0\nRW 8 SPARSE \"b\"\n".to_vec(),
        image(2048, &[(450, b"\xee"), (510, b"\x55\xaaEFI PART"), (544, &[3])]),
        image(2048, &[(512, b"LABELONE"), (532, &[32]), (1028, &[2]), (1080, b"\x53\xef")]),
    ]
}

fn run(image: &[u8]) -> Result<(), String> {
    let _ = disk_image::check_bytes(image);
    Ok(())
}
