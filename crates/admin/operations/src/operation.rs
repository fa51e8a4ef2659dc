//! One row of the table: how an operation is addressed, parsed, run and described.

use crate::effect::Effect;
use crate::input::{self, Input};
use crate::output::Output;
use crate::{Arguments, Call, Destruction, Error, Needs, Part, Reply, Shape};
use percent_encoding::percent_decode_str;
use web_access::users::WebRole;

/// How a request is to be run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// It needs no cluster, so it also works without a leader.
    Local,
    Query,
    /// A query that waits for something outside the cluster, which must not hold up the other queries.
    Remote,
    Action,
    /// The response does the work, without a time limit, as for a download.
    Upload,
    /// An upload of data for an operation, whose start and end are logged instead.
    Part,
    Download,
}

pub(crate) type Work = Box<dyn FnOnce(Call) -> Result<Reply, Error> + Send>;

/// A handler with its input.
pub(crate) struct Parsed {
    pub work: Work,
    pub destruction: Option<Destruction>,
}

/// The columns of a row that have the same type for all operations.
pub(crate) struct Row {
    pub tag: &'static str,
    /// The method and the path.
    pub line: &'static str,
    pub id: &'static str,
    pub needs: Needs,
    pub commands: &'static [&'static str],
    pub text: &'static str,
}

pub struct Operation {
    /// The group in which the OpenAPI document lists it.
    pub tag: &'static str,
    pub method: &'static str,
    /// With `{NAME}` for each value.
    pub path: &'static str,
    /// The name of its function in generated clients, and the subject of a command's audit record.
    pub id: &'static str,
    /// They apply to the `{volume}` in the path. The handler checks volumes that are named elsewhere.
    pub needs: Needs,
    /// The commands that perform it, such as `volume delete`.
    pub commands: &'static [&'static str],
    /// A summary, which further sentences may follow.
    pub text: &'static str,
    pub lane: Lane,
    pub parts: Vec<Part>,
    pub shape: Shape,
    /// It changes nothing, and leaves no audit record.
    pub is_read: bool,
    /// At least some inputs make it a [`Destruction`].
    pub is_destructive: bool,
    /// See [`Output::CONTINUES`].
    pub(crate) continues: bool,
    /// See [`crate::effect::acts`].
    pub(crate) template: Option<&'static str>,
    parse: Box<dyn Fn(&Arguments) -> Result<Parsed, Error> + Send + Sync>,
}

impl Operation {
    pub(crate) fn new<I: Input, O: Output + 'static>(
        Row { tag, line, id, needs, commands, text }: Row,
        handler: fn(Call, I) -> Result<O, Error>,
        effect: Effect<I>,
    ) -> Operation {
        let (method, path) = line.split_once(' ').expect("a route has a method and a path");
        Operation {
            tag,
            method,
            path,
            id,
            needs,
            commands,
            text,
            lane: O::LANE.unwrap_or(if method == "GET" { Lane::Query } else { Lane::Action }),
            parts: I::parts(),
            shape: O::shape(),
            is_read: matches!(effect, Effect::Reads),
            is_destructive: matches!(effect, Effect::Destroys(_) | Effect::MayDestroy(..)),
            continues: O::CONTINUES,
            template: effect.template(),
            parse: Box::new(move |arguments| {
                let input = I::parse(arguments)?;
                let destruction = effect.destruction(&input);
                Ok(Parsed { work: Box::new(move |call| handler(call, input).map(O::into_reply)), destruction })
            }),
        }
    }

    pub(crate) fn parse(&self, arguments: &Arguments) -> Result<Parsed, Error> {
        input::refuse_unexpected(&self.parts, arguments)?;
        (self.parse)(arguments)
    }

    /// Returns the first sentence of its text, without the full stop.
    pub fn summary(&self) -> &'static str {
        self.text.split_once(". ").map_or(self.text.trim_end_matches('.'), |(summary, _)| summary)
    }

    /// The least role that may use it. A viewer gets neither changes nor data, whatever a row declares.
    pub fn role(&self) -> WebRole {
        match self.needs {
            Needs::Administrator => WebRole::Administrator,
            Needs::OwnPassword => WebRole::Viewer,
            _ if self.method == "GET" && self.lane != Lane::Download => WebRole::Viewer,
            _ => WebRole::Operator,
        }
    }

    /// Returns the decoded values in a path of this operation's route.
    pub fn matches(&self, path: &str) -> Option<Vec<(&'static str, String)>> {
        let mut segments = path.split('/');
        let mut values = Vec::new();
        for expected in self.path.split('/') {
            match (expected.strip_prefix('{'), segments.next()?) {
                (Some(name), value) if !value.is_empty() => {
                    values.push((name.trim_end_matches('}'), percent_decode_str(value).decode_utf8_lossy().into()))
                }
                (None, literal) if literal == expected => {}
                _ => return None,
            }
        }
        segments.next().is_none().then_some(values)
    }
}
