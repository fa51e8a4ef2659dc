//! Reads and changes who may write a volume. See `docs/internals/protocols/attachments.md`.

use super::VolumeFile;
use super::marks::set_byte_lock;
use anyhow::{Result, bail};
use session::link::Link;
use session::{bail_as, ensure_as};
use types::InodeId;
use volume_stack::format_time;
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::settings::VOLUME_ACCESS;
use wire::volume::attachment::{
    ATTACHMENT_LEVEL, AccessMode, Attachment, AttachmentReply, Change, EXCHANGE_LEVEL, MAINTENANCE_BYTE,
    OWNER_NAME_MAX, is_valid_owner,
};

pub use volume_stack::identity;

/// Checks the name of an owner.
pub fn parse_owner(name: &str) -> Result<String> {
    ensure_as!(
        InvalidInput,
        is_valid_owner(name),
        "invalid owner `{}`: use 1 to {OWNER_NAME_MAX} characters from a-z, A-Z, 0-9 and `._-:/@`, starting with a letter or a \
         digit",
        name.escape_debug()
    );
    Ok(name.into())
}

/// Completes "the volume is …".
pub fn describe(attachment: &Attachment) -> String {
    attachment.describe(format_time)
}

pub fn query(link: &mut Link, ino: InodeId) -> Result<AttachmentReply> {
    match link.meta(MetaOp::Attachment { ino })? {
        Ok(MetaOutcome::Attachment(reply)) => Ok(*reply),
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        // The leader's release has only shared volumes.
        Err(MetaError::LevelTooLow) => Ok(AttachmentReply::default()),
        Err(e) => Err(e.into()),
    }
}

/// The error of a cluster that cannot have exclusive volumes yet.
pub fn level_too_low() -> anyhow::Error {
    session::error_as!(
        Unsupported,
        "exclusive volumes need feature level {ATTACHMENT_LEVEL}; upgrade all servers and run `pstorage upgrade finalize`"
    )
}

/// Sends a change. The reply says whether it was refused.
pub fn change(link: &mut Link, ino: InodeId, volume: &str, change: Change) -> Result<AttachmentReply> {
    let op = MetaOp::ChangeAttachment { ino, volume: volume.into(), change: Box::new(change) };
    let is_exchange = op.needs_owner_exchange();
    match link.meta(op)? {
        Err(MetaError::LevelTooLow) if is_exchange => bail_as!(
            Unsupported,
            "the first of two hosts can open volume `{volume}` again only from feature level {EXCHANGE_LEVEL}; upgrade all servers \
             and run `pstorage upgrade finalize`"
        ),
        Ok(MetaOutcome::Attachment(reply)) => Ok(*reply),
        Ok(other) => bail!("unexpected reply from the cluster: {other:?}"),
        Err(MetaError::LevelTooLow) => Err(level_too_low()),
        Err(MetaError::NotFound) => Err(super::not_found(volume)),
        Err(e) => Err(e.into()),
    }
}

/// Lets this session write an exclusive volume beside its owner, until the session ends.
pub fn allow_maintenance(link: &mut Link, ino: InodeId) -> Result<()> {
    if query(link, ino)?.attachment.is_exclusive() {
        link.depend_on_session();
        set_byte_lock(link, ino, MAINTENANCE_BYTE, true)?;
    }
    Ok(())
}

/// Fails if the volume has an owner. `action` completes "cannot …".
pub fn check_unowned(link: &mut Link, ino: InodeId, volume: &str, action: &str) -> Result<()> {
    refuse_if_owned(&query(link, ino)?, volume, action)
}

fn refuse_if_owned(reply: &AttachmentReply, volume: &str, action: &str) -> Result<()> {
    let Some(owner) = &reply.attachment.owner else { return Ok(()) };
    // A running gateway releases the volume when its writer stops, unless a command has set the owner.
    let is_served = owner.writer.as_ref().is_some_and(|writer| volume::is_served(writer, reply));
    let remedy = match is_served && !reply.attachment.is_explicit {
        true => "stop its writer first".into(),
        false => format!("stop its writer, and run `pstorage volume detach {volume}`"),
    };
    bail_as!(InUse, "cannot {action} volume `{volume}`: it is {}; {remedy}", describe(&reply.attachment))
}

/// Sets the access mode of a volume that is new, or from [`super::get_for_change`]. It must not be in use.
pub fn set_mode(link: &mut Link, file: &VolumeFile, mode: AccessMode) -> Result<()> {
    const ACTION: &str = "change the access mode of";
    if query(link, file.ino)?.attachment.mode == mode {
        return Ok(());
    }
    crate::volumes::rewrite::while_detached(link, file, ACTION, |link| {
        super::fence_gateways(link, file)?;
        match change(link, file.ino, &file.name, Change::SetMode(mode))?.refusal {
            None => allow_maintenance(link, file.ino),
            Some(_) => bail_as!(InUse, "cannot {ACTION} volume `{}`: it has just been attached", file.name),
        }
    })
}

/// Makes a mirror's copy exclusive, which has no writers. Returns false if the leader refuses.
pub fn make_copy_exclusive(link: &mut Link, file: &VolumeFile) -> Result<bool> {
    if query(link, file.ino)?.attachment.is_exclusive() {
        return Ok(true);
    }
    let refusal = change(link, file.ino, &file.name, Change::SetMode(AccessMode::Exclusive))?.refusal;
    allow_maintenance(link, file.ino).map(|()| refusal.is_none())
}

/// Returns the access mode of new volumes.
pub(super) fn default_mode(link: &mut Link) -> Result<AccessMode> {
    Ok(if link.setting(&VOLUME_ACCESS)? == 0 { AccessMode::Shared } else { AccessMode::Exclusive })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_refused, owner};
    use session::error::ErrorKind;
    use types::SessionId;

    #[test]
    fn an_owner_prevents_changes_and_needs_a_detach_unless_its_gateway_will_release_it() {
        refuse_if_owned(&AttachmentReply::default(), "v", "delete").unwrap();
        let running = SessionId(1);
        let dead = SessionId(2);
        for (session, is_explicit, remedy) in [
            (Some(running), false, "; stop its writer first"),
            (Some(running), true, "`pstorage volume detach v`"),
            (Some(dead), false, "`pstorage volume detach v`"),
            (None, true, "`pstorage volume detach v`"),
        ] {
            let attachment = Attachment { owner: Some(owner(session)), is_explicit, ..Attachment::default() };
            let reply = AttachmentReply { attachment, refusal: None, responding: vec![running] };
            for text in ["cannot delete volume `v`: it is owned by one", remedy] {
                assert_refused(refuse_if_owned(&reply, "v", "delete"), ErrorKind::InUse, text);
            }
        }
    }

    #[test]
    fn an_invalid_owner_is_quoted_without_its_control_characters() {
        assert_eq!(parse_owner("libvirt:h1/vm@2").unwrap(), "libvirt:h1/vm@2");
        for (name, quoted) in [("", "``"), ("-a", "`-a`"), ("a b", "`a b`"), ("a\nb", r"`a\nb`")] {
            assert_refused(parse_owner(name), ErrorKind::InvalidInput, quoted);
        }
    }
}
