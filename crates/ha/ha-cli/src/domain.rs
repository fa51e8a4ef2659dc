//! Reads the definition of a libvirt guest, and makes it the same on every node.

use anyhow::{Context, Result, anyhow, bail, ensure};
use ha::builtin::gateway_socket;
use quick_xml::XmlVersion;
use quick_xml::escape::{escape, partial_escape, unescape};
use quick_xml::events::{BytesStart, Event};

pub const BYTES_MAX: usize = 128 << 10;
const DEPTH_MAX: usize = 32;

pub struct Domain {
    pub name: String,
    pub uuid: String,
    pub volumes: Vec<String>,
    /// Those that the guest writes to, and does not share.
    pub exclusive_volumes: Vec<String>,
    /// The targets of the writable disks that are not volumes.
    pub foreign_disks: Vec<String>,
    /// What every node must have, and what does not move with the guest.
    pub local_parts: Vec<String>,
    /// The sockets that the volumes had.
    pub sockets: Vec<String>,
    /// On one line, with a UUID, MAC addresses, and the socket of the guest's own gateway.
    pub xml: String,
}

/// libvirt has no elements with both text and children.
#[derive(Default)]
struct Element {
    name: String,
    attributes: Vec<(String, String)>,
    text: String,
    children: Vec<Element>,
}

impl Domain {
    pub fn read(bytes: &[u8]) -> Result<Domain> {
        ensure!(bytes.len() <= BYTES_MAX, "it exceeds the limit of {} KiB for a domain; shorten it", BYTES_MAX >> 10);
        let text = str::from_utf8(bytes).ok().context("it is not UTF-8; save the output of `virsh dumpxml`")?;
        let mut root = parse(text.trim_start_matches('\u{feff}'))?;
        ensure!(
            root.name == "domain",
            "it has <{}> instead of <domain>; save the output of `virsh dumpxml`",
            root.name
        );
        ensure!(
            matches!(root.attribute("type"), Some("kvm" | "qemu")),
            "only domains of the type kvm or qemu can be run"
        );
        let name = root.child("name").map(|name| name.text.trim().to_owned()).filter(|name| !name.is_empty());
        let name =
            name.filter(|name| !name.contains(char::is_control)).context("the domain has no valid <name>; add one")?;
        let uuid = match root.child("uuid") {
            Some(given) => {
                parse_uuid(&given.text).context("the <uuid> is not 32 hexadecimal digits; correct or remove it")?
            }
            // Version 4 and the variant of RFC 4122.
            None => host::random::nonzero_u128()? & !(0xf << 76 | 0x3 << 62) | 0x4 << 76 | 0x2 << 62,
        };
        let hex = format!("{uuid:032x}");
        let uuid = [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-");
        root.children.retain(|child| child.name != "uuid");
        root.children.insert(0, Element { name: "uuid".into(), text: uuid.clone(), ..Element::default() });

        let local_parts = Vec::from_iter(root.child("os").and_then(|os| os.child("nvram")).map(|_| "<nvram>".into()));
        let (volumes, exclusive_volumes, foreign_disks, sockets, xml) = Default::default();
        let mut domain = Domain { name, uuid, volumes, exclusive_volumes, foreign_disks, local_parts, sockets, xml };
        for device in root.children.iter_mut().filter(|child| child.name == "devices").flat_map(|d| &mut d.children) {
            match device.name.as_str() {
                "disk" => domain.adopt_disk(device)?,
                "tpm" | "hostdev" | "filesystem" => domain.local_parts.push(format!("<{}>", device.name)),
                // libvirt would choose another address at each start.
                "interface" if device.child("mac").is_none() => {
                    let [a, b, c, ..] = host::random::nonzero_u64()?.to_le_bytes();
                    let attributes = vec![("address".into(), format!("52:54:00:{a:02x}:{b:02x}:{c:02x}"))];
                    device.children.push(Element { name: "mac".into(), attributes, ..Element::default() });
                }
                _ => {}
            }
        }
        root.write(&mut domain.xml);
        ensure!(!domain.xml.contains(char::is_control), "it contains a control character; remove it");
        Ok(domain)
    }

    fn adopt_disk(&mut self, disk: &mut Element) -> Result<()> {
        let target =
            disk.child("target").and_then(|target| target.attribute("dev")).unwrap_or("without a target").to_owned();
        ensure!(
            disk.attribute("type") != Some("vhostuser"),
            "the disk {target} uses vhost-user, which the HA manager does not serve; attach its volume over NBD"
        );
        let is_writable = disk.child("readonly").is_none() && disk.attribute("device") != Some("cdrom");
        let is_shared = disk.child("shareable").is_some();
        let Some(source) = disk.children.iter_mut().find(|child| child.name == "source") else { return Ok(()) };
        let volume = source.attribute("name").filter(|_| source.attribute("protocol") == Some("nbd")).map(String::from);
        let host =
            source.children.iter_mut().find(|host| host.name == "host" && host.attribute("transport") == Some("unix"));
        let Some((volume, host)) = volume.zip(host) else {
            self.local_parts.extend((!is_writable).then(|| format!("the image in {target}")));
            self.foreign_disks.extend(is_writable.then_some(target));
            return Ok(());
        };
        ensure!(!volume.contains(char::is_whitespace), "the disk {target} has no valid volume name; correct it");
        self.sockets.extend(host.attribute("socket").map(String::from));
        host.attributes.retain(|(name, _)| name != "socket");
        host.attributes.push(("socket".into(), gateway_socket(&self.uuid)));
        self.exclusive_volumes.extend((is_writable && !is_shared).then(|| volume.clone()));
        self.volumes.push(volume);
        Ok(())
    }
}

fn parse_uuid(text: &str) -> Option<u128> {
    let digits = text.trim().replace('-', "");
    u128::from_str_radix(&digits, 16).ok().filter(|_| digits.len() == 32 && !digits.starts_with('+'))
}

fn parse(text: &str) -> Result<Element> {
    let (mut reader, mut open) = (quick_xml::Reader::from_str(text), vec![Element::default()]);
    let mut read = || loop {
        let event = reader.read_event()?;
        if let Event::Start(start) | Event::Empty(start) = &event {
            ensure!(open.len() <= DEPTH_MAX, "elements are nested more than {DEPTH_MAX} deep");
            open.push(Element::new(start)?);
        }
        let closed = matches!(event, Event::End(_) | Event::Empty(_) | Event::Eof).then(|| open.pop()).flatten();
        match (event, closed, open.last_mut()) {
            (Event::Eof, Some(element), Some(_)) => bail!("<{}> is never closed", element.name),
            (_, Some(document), None) => return Ok(document.children),
            (_, Some(element), Some(parent)) => parent.children.push(element),
            (Event::Text(text), _, Some(element)) => element.text.push_str(&text),
            (Event::CData(text), _, Some(element)) => element.text.push_str(&text),
            (Event::GeneralRef(name), _, Some(element)) => element.text.push_str(&unescape(&format!("&{};", &*name))?),
            _ => {}
        }
    };
    let roots = read().map_err(|error| {
        let line = 1 + text.bytes().take(reader.buffer_position() as usize).filter(|byte| *byte == b'\n').count();
        anyhow!("line {line}: the XML is not well-formed: {error}; check it with `virt-xml-validate`")
    })?;
    let [root] = roots.try_into().ok().context("it is not one XML document; save the output of `virsh dumpxml`")?;
    Ok(root)
}

fn on_one_line(escaped: &str) -> String {
    escaped.replace('\n', "&#10;").replace('\r', "&#13;").replace('\t', "&#9;")
}

impl Element {
    fn new(start: &BytesStart) -> Result<Element> {
        let mut element = Element { name: start.name().0.into(), ..Element::default() };
        for attribute in start.attributes() {
            let attribute = attribute?;
            let value = attribute.normalized_value(XmlVersion::Implicit1_0)?;
            element.attributes.push((attribute.key.0.into(), value.into_owned()));
        }
        Ok(element)
    }

    fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    fn child(&self, name: &str) -> Option<&Element> {
        self.children.iter().find(|child| child.name == name)
    }

    fn write(&self, out: &mut String) {
        *out += &format!("<{}", self.name);
        self.attributes.iter().for_each(|(name, value)| *out += &format!(" {name}='{}'", on_one_line(&escape(value))));
        let text = if self.text.trim().is_empty() { "" } else { &self.text };
        if text.is_empty() && self.children.is_empty() {
            return out.push_str("/>");
        }
        *out += &format!(">{}", on_one_line(&partial_escape(text)));
        self.children.iter().for_each(|child| child.write(out));
        *out += &format!("</{}>", self.name);
    }
}
