//! Decides whether a writer may open a volume, and words the refusals.

use block::{Error, User};
use types::{Incarnation, Nanos};
use wire::volume::attachment::{Attachment, AttachmentReply, Token, Writer, WriterId};

/// A writer that has just exited may still be closing the volume.
const CLOSE_TIMEOUT: Nanos = Nanos::from_secs(1);
/// The gateway that a writer has left may still be stopping. The leader calls it silent after 10 s.
const HANDOVER_TIMEOUT: Nanos = Nanos::from_secs(15);

/// The gateway as the owner of volumes.
#[derive(Clone, Debug)]
pub struct Identity {
    pub owner: String,
    pub host: String,
    pub client: Incarnation,
    /// The host's boot id.
    pub boot: u128,
    /// The inode number of the gateway's PID namespace.
    pub namespace: u64,
    /// The writer for which [`block::Backend::open`] opens volumes.
    pub own: WriterId,
    /// Returns true if a writer is known to have been a process on this kernel, and to have exited.
    pub has_exited: fn(&WriterId) -> bool,
    /// Formats nanoseconds since 1970.
    pub format_time: fn(i64) -> String,
}

#[derive(Debug)]
pub(super) enum Decision {
    Shared,
    /// The writer has the volume open here already.
    Join(Token),
    Claim {
        replaces: Option<Token>,
    },
    /// The cause may go away within `patience`.
    Refuse {
        error: Error,
        patience: Nanos,
    },
}

impl Identity {
    pub(crate) fn writer_id(&self, user: User) -> WriterId {
        let Identity { boot, namespace, .. } = *self;
        match user {
            User::Process { pid, start } => WriterId::Process { boot, namespace, pid, start, connection: 0 },
            User::Device(number) => WriterId::Device { boot, number },
            User::Remote(address) => WriterId::Address(address.to_canonical().to_string()),
            User::Unknown => WriterId::Unknown,
        }
    }

    pub(super) fn decide(&self, id: &WriterId, reply: &AttachmentReply, is_local: impl Fn(Token) -> bool) -> Decision {
        let attachment = &reply.attachment;
        let refuse = |patience| Decision::Refuse { error: Error::Owned(self.explain(attachment)), patience };
        if attachment.is_fenced(&self.owner, id) {
            return Decision::Refuse { error: Error::Fenced(self.explain_fence(id)), patience: Nanos::ZERO };
        } else if !attachment.is_exclusive() {
            return Decision::Shared;
        }
        let Some(role) = attachment.role_for(&self.owner, id) else {
            return refuse(if attachment.is_explicit { Nanos::ZERO } else { CLOSE_TIMEOUT });
        };
        let Some(writer) = attachment.writer(role) else { return Decision::Claim { replaces: None } };
        let is_served = is_served(writer, reply);
        let is_same = writer.id == *id && (*id != WriterId::Unknown || writer.host == self.host);
        let is_local = is_local(writer.token);
        if is_local && is_same && !id.is_anonymous() {
            Decision::Join(writer.token)
        } else if !is_local && !is_served && (is_same || self.has_gone(writer, id)) {
            Decision::Claim { replaces: Some(writer.token) }
        } else if is_same && id.is_anonymous() {
            // It may be the writer itself, whose old connection is not yet known to be dead. Read-only access would stop its
            // guest, whereas it retries after an error.
            Decision::Refuse { error: Error::Io(self.explain(attachment)), patience: CLOSE_TIMEOUT }
        } else {
            refuse(if is_same || self.was_rebooted(writer) { HANDOVER_TIMEOUT } else { CLOSE_TIMEOUT })
        }
    }

    /// Whether the writer was a process or device of this host, and no longer exists.
    pub fn knows_dead(&self, writer: &Writer, reply: &AttachmentReply) -> bool {
        !is_served(writer, reply) && self.has_gone(writer, &self.own)
    }

    /// Two hosts may have the same name, so this is no proof while the writer is served.
    fn was_rebooted(&self, writer: &Writer) -> bool {
        writer.host == self.host && writer.id.boot().is_some_and(|boot| boot != self.boot)
    }

    fn has_gone(&self, writer: &Writer, successor: &WriterId) -> bool {
        // A host has one mapping of a volume at a time.
        let is_remapped = matches!((&writer.id, successor), (WriterId::Device { .. }, WriterId::Device { .. }));
        self.was_rebooted(writer) || writer.host == self.host && (is_remapped || (self.has_exited)(&writer.id))
    }

    fn explain(&self, attachment: &Attachment) -> String {
        let remedy = match attachment.target {
            Some(_) => "end the migration with `pstorage volume migrate --finish` or `--abort`",
            None if attachment.writers().next().is_none() => {
                "use a gateway of that owner, or run `pstorage volume detach`"
            }
            None => "stop that writer, or fence it with `pstorage volume attach --force`",
        };
        format!("the volume is {}; {remedy}", attachment.describe(self.format_time))
    }

    pub(super) fn explain_fence(&self, id: &WriterId) -> String {
        let remedy = match id {
            WriterId::Process { .. } => "end that process".into(),
            WriterId::Device { .. } => "remove it with `pstorage volume unmap --force`".into(),
            _ => format!("stop its guests, and then run `pstorage volume attach --to {} --readmit`", self.owner),
        };
        format!("{id} has been fenced, and its writes could overwrite newer data; {remedy}")
    }
}

/// The error of a writer whose claim is gone.
pub(super) fn fenced(attachment: &Attachment) -> Error {
    let now = attachment.owner.as_ref().map_or("been detached".into(), |owner| format!("gone to {}", owner.name));
    Error::Io(format!("this writer has been fenced, and the volume has {now}; stop the guest or program"))
}

/// Whether the writer's gateway is in contact with the leader.
pub fn is_served(writer: &Writer, reply: &AttachmentReply) -> bool {
    writer.session.is_some_and(|session| reply.responding.contains(&session))
}
