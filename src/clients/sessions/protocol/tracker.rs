//! Follows both directions of a session, to find its transaction boundaries and the state that the server cannot show.
//!
//! Every request waits in a queue until its last response. Counting ReadyForQuery is not enough: the server skips
//! requests after an error, and ignores Sync during COPY.

use super::code::{self, Code};
use super::frames::{Fields, Frame, Framer, Malformed, error_field, message, take};
use super::sql::{self, Findings};
use super::startup::LONGEST_NAME;
use crate::reports::sessions::Reason;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Longer messages pass without being examined in full.
pub const LONGEST_STATEMENT: usize = 1 << 20;
const MOST_REQUESTS: usize = 1 << 18;
const MOST_NAMES: usize = 1000;
const SET_CONFIG_OID: [u8; 4] = 2078_u32.to_be_bytes();

/// The values of ParameterStatus by name.
pub type Parameters = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(PartialEq, Eq)]
enum Request {
    /// Query or FunctionCall.
    Simple {
        is_query: bool,
        is_answered: bool,
    },
    Parse,
    ParseUnnamed(Box<Unnamed>),
    Bind,
    Describe,
    Execute,
    /// With the name if it closes a statement.
    Close(Option<Box<[u8]>>),
    Sync,
    /// CopyDone or CopyFail.
    CopyEnd,
}

#[derive(PartialEq, Eq)]
struct Unnamed {
    parse: Vec<u8>,
    name_parameters: BTreeSet<usize>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// ReadyForQuery outside a transaction was the last response.
    #[default]
    Idle,
    Busy,
    CopyIn,
    /// After an error in the extended protocol, until Sync.
    Skipping,
}

/// What the statements of a session have revealed.
#[derive(Default)]
pub struct Traces {
    /// The custom settings that may be set.
    pub names: BTreeSet<String>,
    pub computes_names: bool,
    /// The functions that were called with a string that would compute a name if it were run as SQL.
    pub receivers: BTreeSet<Vec<u8>>,
    /// Why the session can never move.
    pub pin: Option<Reason>,
    parameters: Parameters,
    calls_currval: bool,
    follows_nextval: bool,
    follows_insert: bool,
    /// For each prepared statement that has some, the parameters that name settings.
    name_parameters: BTreeMap<Vec<u8>, BTreeSet<usize>>,
}

impl Traces {
    fn absorb(&mut self, found: Findings) {
        let has_named = || self.name_parameters.keys().any(|name| !name.is_empty());
        self.computes_names |= found.computes_names || found.executes && has_named();
        self.calls_currval |= found.calls_currval;
        self.names.extend(found.names);
        if found.sets_seed {
            self.pin = Some(Reason::HiddenState);
        }
        if self.names.len().max(self.name_parameters.len()).max(self.receivers.len()) > MOST_NAMES {
            self.names.clear();
            self.receivers.clear();
            self.name_parameters.clear();
            self.pin = Some(Reason::TooLarge);
        }
    }

    /// Returns the parameters that name settings.
    fn statement(&mut self, text: &[u8]) -> BTreeSet<usize> {
        let mut found = sql::scan(text);
        if found != Findings::default()
            && let Some(code) = self.code(text)
        {
            let in_strings = std::mem::replace(&mut found, sql::scan(&code.text));
            // Prose can look like names, and must not use up the limit.
            let has_capacity = self.names.len() + in_strings.names.len() <= MOST_NAMES / 2;
            if in_strings.computes_names
                || in_strings.sets_seed
                || in_strings.parameters != found.parameters
                || !has_capacity
            {
                self.receivers.extend(code.calls);
            }
            found.names.extend(in_strings.names.into_iter().filter(|_| has_capacity));
        }
        let parameters = std::mem::take(&mut found.parameters);
        self.follows_nextval = found.calls_nextval;
        self.absorb(found);
        parameters
    }

    /// Under some settings a backslash is an escape in every string, or part of another character.
    fn code(&self, text: &[u8]) -> Option<Code> {
        let has = |name: &[u8], value: &[u8]| self.parameters.get(name).is_some_and(|it| it == value);
        let is_standard = has(b"standard_conforming_strings", b"on") && has(b"client_encoding", b"UTF8");
        if is_standard || !text.contains(&b'\\') { code::of(text) } else { None }
    }

    fn parse(&mut self, body: &[u8]) -> Result<Request, Malformed> {
        let mut fields = Fields(body);
        let (name, name_parameters) = (statement_name(&mut fields)?, self.statement(fields.string()?));
        // If this Parse fails or is skipped, an earlier statement keeps the name.
        if !name_parameters.is_empty() {
            self.name_parameters.entry(name.to_vec()).or_default().extend(&name_parameters);
        }
        let unnamed = || Request::ParseUnnamed(Box::new(Unnamed { parse: body.to_vec(), name_parameters }));
        Ok(if name.is_empty() { unnamed() } else { Request::Parse })
    }

    fn bind(&mut self, mut fields: Fields<'_>) -> Result<(), Malformed> {
        fields.string()?;
        let Some(wanted) = self.name_parameters.get(statement_name(&mut fields)?) else { return Ok(()) };
        let (formats, mut found) = (fields.count()?, Findings::default());
        fields.bytes(2 * formats)?;
        for number in 1..=fields.count()?.min(wanted.last().copied().unwrap_or_default()) {
            if let Some(name) = fields.value()?.filter(|_| wanted.contains(&number)) {
                found.add(name);
            }
        }
        self.absorb(found);
        Ok(())
    }
}

fn statement_name<'a>(fields: &mut Fields<'a>) -> Result<&'a [u8], Malformed> {
    Ok(take(&mut fields.string()?, LONGEST_NAME))
}

#[derive(Default)]
struct Exchange {
    queue: VecDeque<Request>,
    phase: Phase,
    unnamed: Option<Box<Unnamed>>,
    requests: u64,
    has_fatal_error: bool,
    is_terminated: bool,
    traces: Traces,
}

impl Exchange {
    fn request(&mut self, frame: Frame<'_>) -> Result<(), Malformed> {
        let (traces, mut fields) = (&mut self.traces, Fields(frame.body));
        if self.queue.len() >= MOST_REQUESTS || !frame.is_complete && matches!(frame.tag, b'Q' | b'P') {
            traces.pin = Some(Reason::TooLarge);
        }
        if traces.pin == Some(Reason::Protocol) || self.queue.len() >= MOST_REQUESTS {
            return Ok(());
        }
        let request = match frame.tag {
            b'Q' => {
                traces.computes_names |= !traces.statement(frame.body).is_empty();
                Request::Simple { is_query: true, is_answered: false }
            }
            b'F' => {
                traces.computes_names |= fields.array()? == SET_CONFIG_OID;
                Request::Simple { is_query: false, is_answered: false }
            }
            b'P' if frame.is_complete => traces.parse(frame.body)?,
            b'P' => Request::Parse,
            b'B' => traces.bind(fields).map(|()| Request::Bind)?,
            b'D' => Request::Describe,
            b'E' => Request::Execute,
            b'C' if fields.bytes(1)? == b"S" => Request::Close(Some(statement_name(&mut fields)?.into())),
            b'C' => Request::Close(None),
            b'S' => Request::Sync,
            b'c' | b'f' => Request::CopyEnd,
            b'd' | b'H' => return Ok(()),
            b'X' => {
                self.is_terminated = true;
                return Ok(());
            }
            _ => return Err(Malformed),
        };
        self.requests += 1;
        self.queue.push_back(request);
        self.drop_ignored();
        Ok(())
    }

    fn response(&mut self, frame: Frame<'_>) -> Result<(), Malformed> {
        match frame.tag {
            b'S' => return note_parameter(&mut self.traces.parameters, frame.body),
            b'N' | b'A' | b'D' | b'd' | b'c' | b't' | b'H' => return Ok(()),
            b'E' if matches!(error_field(frame.body, b'V'), b"FATAL" | b"PANIC") => self.has_fatal_error = true,
            b'G' => self.phase = Phase::CopyIn,
            b'Z' => self.ready(frame.body),
            _ => self.on_response(frame)?,
        }
        self.drop_ignored();
        Ok(())
    }

    fn on_response(&mut self, frame: Frame<'_>) -> Result<(), Malformed> {
        let request = self.queue.pop_front().ok_or(Malformed)?;
        if std::mem::replace(&mut self.phase, Phase::Busy) == Phase::CopyIn {
            while self.queue.pop_front_if(|next| *next == Request::Sync).is_some() {}
            self.queue.pop_front_if(|next| *next == Request::CopyEnd);
        }
        if frame.tag == b'C' && frame.body != b"COMMIT\0" {
            self.traces.follows_insert = frame.body.starts_with(b"INSERT");
            if frame.body == b"LOAD\0" {
                self.traces.pin = Some(Reason::HiddenState);
            }
        }
        match (request, frame.tag) {
            (Request::Simple { is_query, .. }, b'T' | b'C' | b'I' | b'E' | b'V') => {
                self.unnamed.take_if(|_| is_query);
                self.queue.push_front(Request::Simple { is_query, is_answered: true });
            }
            // The commit has failed.
            (Request::Sync, b'E') => self.queue.push_front(Request::Sync),
            (Request::ParseUnnamed(_), b'E') => (self.unnamed, self.phase) = (None, Phase::Skipping),
            (_, b'E') => self.phase = Phase::Skipping,
            (Request::ParseUnnamed(unnamed), b'1') => self.unnamed = Some(unnamed),
            (Request::Close(Some(name)), b'3') => self.closed(&name),
            (Request::Parse, b'1')
            | (Request::Bind, b'2')
            | (Request::Close(None), b'3')
            | (Request::Describe, b'T' | b'n')
            | (Request::Execute, b'C' | b'I' | b's') => {}
            _ => return Err(Malformed),
        }
        Ok(())
    }

    fn closed(&mut self, name: &[u8]) {
        if name.is_empty() {
            self.unnamed = None;
        } else if self.traces.name_parameters.contains_key(name) && !self.queue.contains(&Request::Parse) {
            self.traces.name_parameters.remove(name);
        }
    }

    /// A COPY that fails before it has read its input leaves a Sync to be answered that was taken for ignored. So a
    /// ReadyForQuery need not have a request, and one can still be on its way at a boundary.
    fn ready(&mut self, status: &[u8]) {
        self.queue.pop_front_if(|first| matches!(first, Request::Sync | Request::Simple { is_answered: true, .. }));
        self.phase = if status == b"I" { Phase::Idle } else { Phase::Busy };
        if self.queue.is_empty() {
            self.queue.shrink_to(16);
            if let Some(parameters) = self.traces.name_parameters.get_mut(&b""[..]) {
                *parameters = self.unnamed.as_ref().map(|it| it.name_parameters.clone()).unwrap_or_default();
            }
        }
    }

    fn drop_ignored(&mut self) {
        let is_skipping = self.phase == Phase::Skipping;
        let is_ignored = |first: &mut Request| *first == Request::CopyEnd || is_skipping && *first != Request::Sync;
        while self.queue.pop_front_if(is_ignored).is_some() {}
    }

    fn check(&mut self, result: Result<(), Malformed>) {
        if result.is_err() {
            self.traces.pin = Some(Reason::Protocol);
        }
    }
}

/// Stores the body of a ParameterStatus.
pub fn note_parameter(parameters: &mut Parameters, body: &[u8]) -> Result<(), Malformed> {
    let mut fields = Fields(body);
    parameters.insert(fields.string()?.to_vec(), fields.string()?.to_vec());
    Ok(())
}

/// Begins after the login. A message that it does not expect passes, and pins the session to its server.
#[derive(Default)]
pub struct Tracker {
    requests: Framer,
    responses: Framer,
    exchange: Exchange,
}

impl Tracker {
    /// Follows bytes that go to the server.
    pub fn sent(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        let wanted = |tag| if tag == b'd' { 0 } else { LONGEST_STATEMENT };
        self.requests.feed(bytes, wanted, |frame| {
            let result = self.exchange.request(frame);
            self.exchange.check(result);
        })
    }

    /// Follows bytes that go to the client.
    pub fn received(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        let wanted = |tag| if matches!(tag, b'S' | b'E' | b'C' | b'Z') { LONGEST_STATEMENT } else { 0 };
        self.responses.feed(bytes, wanted, |frame| {
            let result = self.exchange.response(frame);
            self.exchange.check(result);
        })
    }

    /// Every request is answered, no transaction is open, and no message has begun.
    #[must_use]
    pub fn is_at_boundary(&self) -> bool {
        let is_idle = self.exchange.queue.is_empty() && self.exchange.phase == Phase::Idle;
        is_idle && !self.is_terminated() && self.requests.is_between_messages() && self.can_interject()
    }

    /// The server will send ReadyForQuery without further input. A pipeline reaches a boundary only if it is held here.
    #[must_use]
    pub fn awaits_ready(&self) -> bool {
        let is_complete = matches!(self.exchange.queue.back(), Some(Request::Sync | Request::Simple { .. }));
        let is_reliable = self.exchange.phase != Phase::CopyIn && self.traces().pin.is_none();
        is_complete && is_reliable && self.requests.is_between_messages()
    }

    /// Whether the client would understand a message of the proxy now.
    #[must_use]
    pub fn can_interject(&self) -> bool {
        self.responses.is_between_messages() && !self.exchange.has_fatal_error
    }

    /// The client has sent Terminate.
    #[must_use]
    pub fn is_terminated(&self) -> bool {
        self.exchange.is_terminated
    }

    #[must_use]
    pub fn has_fatal_error(&self) -> bool {
        self.exchange.has_fatal_error
    }

    /// The ParameterStatus to send. Empty if the client knows the value.
    pub fn announce(&mut self, name: Vec<u8>, value: Vec<u8>) -> Vec<u8> {
        let status = message(b'S', &[&name, b"\0", &value, b"\0"]);
        let known = self.exchange.traces.parameters.insert(name, value.clone());
        if known == Some(value) { Vec::new() } else { status }
    }

    /// The next statement may ask for a sequence value that only this server knows.
    #[must_use]
    pub fn expects_currval(&self) -> bool {
        let traces = self.traces();
        traces.calls_currval && (traces.follows_insert || traces.follows_nextval)
    }

    /// How many requests there have been.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.exchange.requests
    }

    /// The body of the Parse that created the unnamed statement, if that still exists.
    #[must_use]
    pub fn unnamed(&self) -> Option<&[u8]> {
        self.exchange.unnamed.as_ref().map(|unnamed| unnamed.parse.as_slice())
    }

    #[must_use]
    pub fn traces(&self) -> &Traces {
        &self.exchange.traces
    }
}
