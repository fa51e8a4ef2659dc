//! The fixed newstyle handshake: answers options until the client has chosen an export.

use crate::Config;
use crate::channel::{Channel, Ending};
use crate::config::READ_ONLY_SUFFIX;
use crate::contexts::{self, Context, Queries, SELECTED_MAX};
use crate::export::Export;
use crate::option::{ClientOption, RawOption};
use crate::output::{Output, printable};
use crate::protocol::*;
use block::{Access, Backend, Error, Handle, Info, TRANSFER_MAX};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;

const BLOCK_MIN: u32 = 1;
const BLOCK_PREFERRED: u32 = 4096;
/// No further option is read while this many bytes of replies are unsent.
const UNSENT_MAX: usize = 16 << 10;

pub struct Handshake {
    config: Arc<Config>,
    state: State,
    no_zeroes: bool,
    encrypted: bool,
    structured_replies: bool,
    /// The selected metadata contexts, and their device.
    selection: Option<(String, Vec<Context>)>,
    /// The client, if it is not this process itself.
    pub user: Option<block::User>,
    /// See [`gateway::Stream::only_volumes`].
    pub only_volumes: Option<BTreeSet<String>>,
    /// Why the export that is being opened was not available for writing.
    refusal: Option<String>,
    /// The name of the export that is being opened has the read-only suffix.
    wants_read_only: bool,
    /// Devices are opened only by [`Self::open_wanted`].
    pub defers_opening: bool,
}

enum State {
    ClientFlags,
    Options,
    /// `NBD_OPT_STARTTLS` has been accepted, and the socket has not switched to TLS yet.
    StartingTls,
    Listing,
    /// An option about metadata contexts waits for the names of the device's dirty bitmaps.
    ListingBitmaps {
        code: u32,
        device: String,
        queries: Queries,
    },
    /// The device has been chosen, but not yet the backend.
    Placing {
        name: String,
        purpose: Purpose,
    },
    Opening {
        name: String,
        purpose: Purpose,
    },
}

/// Why a device is opened.
#[derive(Clone, Copy)]
enum Purpose {
    Attach,
    ExportName,
    /// `NBD_OPT_INFO` or `NBD_OPT_GO`.
    Info {
        code: u32,
        wants_name: bool,
    },
}

impl Purpose {
    fn is_query(self) -> bool {
        matches!(self, Purpose::Info { code: opt::INFO, .. })
    }
}

impl Handshake {
    /// Greets a client.
    pub fn new(config: Arc<Config>, output: &mut Output) -> Handshake {
        let flags = hello::FIXED_NEWSTYLE | hello::NO_ZEROES;
        output.message(&[&INIT_MAGIC.to_be_bytes(), &OPTION_MAGIC.to_be_bytes(), &flags.to_be_bytes()], Bytes::new());
        Handshake::in_state(config, State::ClientFlags)
    }

    /// Opens a device without exchanging any message.
    pub fn skip(config: Arc<Config>, channel: &Channel, backend: &mut dyn Backend, name: &str) -> Handshake {
        backend.open(channel.tag(0), name, config.access());
        Handshake::in_state(config, State::Opening { name: name.to_owned(), purpose: Purpose::Attach })
    }

    fn in_state(config: Arc<Config>, state: State) -> Handshake {
        Handshake {
            config,
            state,
            no_zeroes: false,
            encrypted: false,
            structured_replies: false,
            selection: None,
            user: None,
            only_volumes: None,
            refusal: None,
            wants_read_only: false,
            defers_opening: false,
        }
    }

    /// Input is also read while the backend is busy, in order to notice a client that gives up.
    pub fn wants_input(&self) -> bool {
        !matches!(self.state, State::StartingTls | State::Opening { purpose: Purpose::Attach, .. })
    }

    pub fn is_waiting_for_backend(&self) -> bool {
        matches!(self.state, State::Listing | State::ListingBitmaps { .. } | State::Opening { .. })
    }

    /// Returns true once after `NBD_OPT_STARTTLS` has been accepted. All later input must come through TLS.
    pub fn start_tls(&mut self) -> bool {
        let starting = matches!(self.state, State::StartingTls);
        if starting {
            // No other option is accepted before TLS, so there is no negotiated state to reset.
            (self.state, self.encrypted) = (State::Options, true);
        }
        starting
    }

    /// Handles the complete messages that have been received.
    pub fn advance(&mut self, channel: &mut Channel, backend: &mut dyn Backend) -> Result<(), Ending> {
        if let (State::ClientFlags, Some(flags)) = (&self.state, Fields(channel.input.bytes()).u32()) {
            channel.input.consume(4);
            self.on_client_flags(flags).map_err(Ending::Rejected)?;
        }
        while matches!(self.state, State::Options) && channel.output.held() < UNSENT_MAX {
            let Some(raw) = RawOption::split(channel.input.bytes()).map_err(Ending::Rejected)? else { break };
            let (code, size, option) = (raw.code, raw.size(), raw.decode());
            channel.input.consume(size);
            self.on_option(channel, backend, code, option)?;
        }
        Ok(())
    }

    fn on_client_flags(&mut self, flags: u32) -> Result<(), String> {
        if flags >> 24 == 0x16 {
            return Err("the client started TLS without NBD_OPT_STARTTLS; use an NBD client with an nbds:// URI".into());
        }
        if flags & !u32::from(hello::FIXED_NEWSTYLE | hello::NO_ZEROES) != 0 {
            return Err(format!("unknown client flags {flags:#010x}; the peer is probably not an NBD client"));
        }
        if flags & u32::from(hello::FIXED_NEWSTYLE) == 0 && self.config.tls.is_some() {
            return Err("TLS is required, and the client lacks the fixed newstyle handshake that TLS needs".into());
        }
        self.no_zeroes = flags & u32::from(hello::NO_ZEROES) != 0;
        self.state = State::Options;
        Ok(())
    }

    fn on_option(
        &mut self,
        channel: &mut Channel,
        backend: &mut dyn Backend,
        code: u32,
        option: Result<ClientOption, &str>,
    ) -> Result<(), Ending> {
        if self.config.tls.is_some() && !self.encrypted && !matches!(code, opt::STARTTLS | opt::ABORT) {
            let text = "this server requires TLS; use an nbds:// URI, or tls-creds in QEMU";
            return refuse(channel, code, rep::ERR_TLS_REQD, text);
        }
        if code == opt::SET_META_CONTEXT {
            // The previous selection also ends if this option fails.
            self.selection = None;
        }
        match option {
            Err(text) => return refuse(channel, code, rep::ERR_INVALID, text),
            // Clients probe for extensions, so this is not worth a log line.
            Ok(ClientOption::Unsupported) => channel.output.option_error(code, rep::ERR_UNSUP, "unsupported option"),
            Ok(ClientOption::Abort) => {
                channel.output.option_reply(code, rep::ACK, &[]);
                return Err(Ending::Disconnected);
            }
            Ok(ClientOption::StartTls) => return self.on_start_tls(channel),
            Ok(ClientOption::List) => {
                backend.list(channel.tag(0));
                self.state = State::Listing;
            }
            Ok(ClientOption::StructuredReply) => {
                self.structured_replies = true;
                channel.output.option_reply(code, rep::ACK, &[]);
            }
            Ok(ClientOption::MetaContext { name, queries }) => {
                return self.on_meta_context(channel, backend, code, &name, queries);
            }
            Ok(ClientOption::ExportName(name)) => return self.open(channel, backend, &name, Purpose::ExportName),
            Ok(ClientOption::Info { name, wants_name }) => {
                return self.open(channel, backend, &name, Purpose::Info { code, wants_name });
            }
        }
        Ok(())
    }

    fn on_start_tls(&mut self, channel: &mut Channel) -> Result<(), Ending> {
        if self.config.tls.is_none() {
            return refuse(channel, opt::STARTTLS, rep::ERR_POLICY, "this server has no TLS certificates configured");
        }
        if self.encrypted {
            return refuse(channel, opt::STARTTLS, rep::ERR_INVALID, "TLS is already in use");
        }
        // These bytes would otherwise be handled as if they had come through TLS.
        if !channel.input.bytes().is_empty() {
            return Err(Ending::Rejected("plaintext follows NBD_OPT_STARTTLS".into()));
        }
        channel.output.option_reply(opt::STARTTLS, rep::ACK, &[]);
        self.state = State::StartingTls;
        Ok(())
    }

    /// All devices have `base:allocation`, so a wrong name is only reported when the client opens the export.
    fn on_meta_context(
        &mut self,
        channel: &mut Channel,
        backend: &mut dyn Backend,
        code: u32,
        name: &str,
        queries: Queries,
    ) -> Result<(), Ending> {
        if !queries.is_listing && !self.structured_replies {
            return refuse(channel, code, rep::ERR_INVALID, "metadata contexts need structured replies");
        }
        let device = self.config.resolve(name).map(str::to_owned);
        if let Some(device) = device.clone().filter(|_| queries.may_match_bitmaps())
            && let Some(bitmaps) = backend.dirty_bitmaps(&device)
        {
            bitmaps.list_bitmaps(channel.tag(0), &device);
            self.state = State::ListingBitmaps { code, device, queries };
            return Ok(());
        }
        self.report_contexts(channel, code, device, queries.evaluate(Vec::new()))
    }

    fn report_contexts(
        &mut self,
        channel: &mut Channel,
        code: u32,
        device: Option<String>,
        found: Vec<Context>,
    ) -> Result<(), Ending> {
        let selects = code == opt::SET_META_CONTEXT;
        if selects && found.len() > SELECTED_MAX {
            return refuse(
                channel,
                code,
                rep::ERR_TOO_BIG,
                &format!("select at most {SELECTED_MAX} metadata contexts"),
            );
        }
        for (index, context) in found.iter().enumerate() {
            let id = if selects { contexts::id(index) } else { 0 };
            channel.output.option_reply(code, rep::META_CONTEXT, &[&id.to_be_bytes(), context.name().as_bytes()]);
        }
        channel.output.option_reply(code, rep::ACK, &[]);
        if selects {
            self.selection = device.map(|device| (device, found));
        }
        Ok(())
    }

    fn open(
        &mut self,
        channel: &mut Channel,
        backend: &mut dyn Backend,
        name: &str,
        purpose: Purpose,
    ) -> Result<(), Ending> {
        let Some(device) = self.config.resolve(name) else {
            let reason = match name {
                "" => "this server has no default export; add the volume's name to the URI",
                _ => "this server does not export it; `nbdinfo --list` shows the exports",
            };
            return cannot_open(channel, name, purpose, rep::ERR_UNKNOWN, reason);
        };
        if self.only_volumes.as_ref().is_some_and(|volumes| !volumes.contains(device)) {
            let reason = "this process was running before the node was fenced, and could repeat old writes; restart it";
            return cannot_open(channel, name, purpose, rep::ERR_POLICY, reason);
        }
        self.wants_read_only = name.ends_with(READ_ONLY_SUFFIX);
        self.state = State::Placing { name: device.to_owned(), purpose };
        if !self.defers_opening {
            self.open_wanted(channel, backend);
        }
        Ok(())
    }

    pub fn wanted_device(&self) -> Option<&str> {
        if let State::Placing { name, .. } = &self.state { Some(name) } else { None }
    }

    pub fn open_wanted(&mut self, channel: &Channel, backend: &mut dyn Backend) {
        let State::Placing { name, purpose } = &mut self.state else { return };
        let (name, purpose) = (std::mem::take(name), *purpose);
        // A new writer fences a gateway that is cut off from the cluster, which a mere listing must not do.
        let access = if purpose.is_query() || self.wants_read_only { Access::ReadOnly } else { self.config.access() };
        match self.user.filter(|_| access == Access::ReadWrite) {
            Some(user) => backend.open_for(channel.tag(0), &name, access, user),
            None => backend.open(channel.tag(0), &name, access),
        }
        self.state = State::Opening { name, purpose };
    }

    pub fn on_listed(&mut self, channel: &mut Channel, result: Result<Vec<String>, Error>) -> Result<(), Ending> {
        if let State::ListingBitmaps { code, device, queries } = std::mem::replace(&mut self.state, State::Options) {
            return match result {
                Ok(bitmaps) => self.report_contexts(channel, code, Some(device), queries.evaluate(bitmaps)),
                Err(e) => refuse(channel, code, rep::ERR_UNKNOWN, &format!("cannot list the dirty bitmaps: {e}")),
            };
        }
        let names = match result {
            Ok(names) => names,
            Err(e) => return refuse(channel, opt::LIST, rep::ERR_UNKNOWN, &format!("cannot list the exports: {e}")),
        };
        for name in names.iter().filter(|name| self.config.is_exported(name) && name.len() <= STRING_MAX) {
            channel.output.option_reply(opt::LIST, rep::SERVER, &[&(name.len() as u32).to_be_bytes(), name.as_bytes()]);
        }
        channel.output.option_reply(opt::LIST, rep::ACK, &[]);
        Ok(())
    }

    /// Returns the export if the transmission phase begins.
    pub fn on_opened(
        &mut self,
        channel: &mut Channel,
        backend: &mut dyn Backend,
        result: Result<(Handle, Info), Error>,
    ) -> Result<Option<Export>, Ending> {
        let State::Opening { name, purpose } = std::mem::replace(&mut self.state, State::Options) else {
            return Ok(None);
        };
        let refusal = self.refusal.take();
        let (handle, mut info) = match result {
            Ok(opened) => opened,
            // A client cannot say that it only wants to read. One that wants to write gives up when it sees the flag.
            Err(Error::Owned(reason)) if !matches!(purpose, Purpose::Attach) => {
                channel.warn(&format!("gets `{name}` read-only: {reason}"));
                backend.open(channel.tag(0), &name, Access::ReadOnly);
                (self.state, self.refusal) = (State::Opening { name, purpose }, Some(reason));
                return Ok(None);
            }
            // Some clients show only the code, and take `ERR_UNKNOWN` for a missing export.
            Err(Error::Fenced(reason)) => {
                return cannot_open(channel, &name, purpose, rep::ERR_POLICY, &reason).map(|()| None);
            }
            Err(e) => return cannot_open(channel, &name, purpose, rep::ERR_UNKNOWN, &e.to_string()).map(|()| None),
        };
        if purpose.is_query() && !self.config.read_only && !self.wants_read_only {
            info.access = backend.access(&name);
        }
        let selection = self.selection.as_ref().filter(|(device, _)| *device == name);
        let contexts = selection.map(|(_, contexts)| contexts.clone()).unwrap_or_default();
        let (structured_replies, multi_conn) = (self.structured_replies, backend.allows_more_handles(handle));
        let export = Export { name, handle, info, structured_replies, contexts, multi_conn, refusal };
        match purpose {
            Purpose::Attach => {}
            Purpose::ExportName => {
                let padding: &[u8] = if self.no_zeroes { &[] } else { &[0; 124] };
                channel
                    .output
                    .message(&[&info.size.to_be_bytes(), &export.flags().to_be_bytes(), padding], Bytes::new());
            }
            Purpose::Info { code, wants_name } => {
                describe(&mut channel.output, code, &export, wants_name);
                if purpose.is_query() {
                    backend.close(handle);
                    return Ok(None);
                }
            }
        }
        Ok(Some(export))
    }

    /// Fails the option that waits for the backend, because the server shuts down.
    pub fn announce_shutdown(&self, output: &mut Output) {
        let code = match self.state {
            State::Listing => opt::LIST,
            State::ListingBitmaps { code, .. }
            | State::Placing { purpose: Purpose::Info { code, .. }, .. }
            | State::Opening { purpose: Purpose::Info { code, .. }, .. } => code,
            _ => return,
        };
        output.option_error(code, rep::ERR_SHUTDOWN, "the server is shutting down");
    }

    /// Records the backend's answer to a client that has gone.
    pub fn drop_answer(&mut self) {
        self.state = State::Options;
    }
}

fn describe(output: &mut Output, code: u32, export: &Export, with_name: bool) {
    let (size, flags) = (export.info.size.to_be_bytes(), export.flags().to_be_bytes());
    output.option_reply(code, rep::INFO, &[&info::EXPORT.to_be_bytes(), &size, &flags]);
    if with_name {
        output.option_reply(code, rep::INFO, &[&info::NAME.to_be_bytes(), export.name.as_bytes()]);
    }
    if let Some(reason) = &export.refusal {
        output.option_reply(code, rep::INFO, &[&info::DESCRIPTION.to_be_bytes(), reason.as_bytes()]);
    }
    let sizes = [BLOCK_MIN, BLOCK_PREFERRED, TRANSFER_MAX].map(u32::to_be_bytes);
    output.option_reply(code, rep::INFO, &[&info::BLOCK_SIZE.to_be_bytes(), sizes.as_flattened()]);
    output.option_reply(code, rep::ACK, &[]);
}

fn cannot_open(channel: &mut Channel, name: &str, purpose: Purpose, kind: u32, reason: &str) -> Result<(), Ending> {
    let text = format!("cannot open export `{}`: {reason}", &name[..name.floor_char_boundary(256)]);
    match purpose {
        Purpose::Attach | Purpose::ExportName => Err(Ending::Failed(printable(&text))),
        Purpose::Info { code, .. } => refuse(channel, code, kind, &text),
    }
}

/// Fails an option. `NBD_OPT_EXPORT_NAME` has no error reply, so its failure ends the session.
fn refuse(channel: &mut Channel, code: u32, kind: u32, text: &str) -> Result<(), Ending> {
    if code == opt::EXPORT_NAME {
        return Err(Ending::Rejected(printable(text)));
    }
    channel.output.option_error(code, kind, text);
    channel.warn(text);
    Ok(())
}
