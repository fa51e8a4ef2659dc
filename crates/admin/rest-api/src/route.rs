//! One route: how it is matched, parsed, run and described.

use crate::caller::Needs;
use crate::input::{self, Input, Parts};
use crate::openapi::Description;
use crate::output::Output;
use crate::{Call, Error};
use http_server::{Response, percent_decode};
use manage::web_users::WebRole;

/// How a request is to be run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// It needs no cluster, so it also works without a leader.
    Local,
    Query,
    Action,
    /// The response does the work, without a time limit, as for a download.
    Upload,
    Download,
}

pub type Work = Box<dyn FnOnce(Call) -> Result<Response, Error> + Send>;

pub struct Route {
    /// The group in which the document lists it.
    pub tag: &'static str,
    pub method: &'static str,
    /// With `{NAME}` for each value.
    pub path: &'static str,
    /// The name of its function in generated clients.
    pub id: &'static str,
    /// They apply to the `{volume}` in the path. The handler checks volumes that are named elsewhere.
    pub needs: Needs,
    /// A summary, which further sentences may follow.
    pub text: &'static str,
    pub lane: Lane,
    /// See [`Output::CONTINUES`].
    pub continues: bool,
    pub parse: Box<dyn Fn(&Parts) -> Result<Work, Error> + Send + Sync>,
    pub describe: fn(&mut Description),
}

impl Route {
    /// `line` is the method and the path.
    pub fn new<I: Input, O: Output + 'static>(
        tag: &'static str,
        line: &'static str,
        id: &'static str,
        needs: Needs,
        handler: fn(Call, I) -> Result<O, Error>,
        text: &'static str,
    ) -> Route {
        let (method, path) = line.split_once(' ').expect("a route has a method and a path");
        let parse = move |parts: &Parts| -> Result<Work, Error> {
            let input = input::parse(parts)?;
            Ok(Box::new(move |call| handler(call, input).map(O::into_response)))
        };
        let describe = |description: &mut Description| {
            I::describe(description);
            O::describe(description);
        };
        let lane = O::LANE.unwrap_or(if method == "GET" { Lane::Query } else { Lane::Action });
        Route { tag, method, path, id, needs, text, lane, continues: O::CONTINUES, parse: Box::new(parse), describe }
    }

    /// The least role that may use it. A viewer gets neither changes nor data, whatever a route declares.
    pub fn role(&self) -> WebRole {
        match self.needs {
            Needs::Administrator => WebRole::Administrator,
            Needs::OwnPassword => WebRole::Viewer,
            _ if self.method == "GET" && self.lane != Lane::Download => WebRole::Viewer,
            _ => WebRole::Operator,
        }
    }

    /// Returns the decoded values in a path of this route.
    pub fn matches(&self, path: &str) -> Option<Vec<(&'static str, String)>> {
        let (mut segments, mut values) = (path.split('/'), Vec::new());
        for expected in self.path.split('/') {
            match (expected.strip_prefix('{'), segments.next()?) {
                (Some(name), value) if !value.is_empty() => {
                    values.push((name.trim_end_matches('}'), percent_decode(value)))
                }
                (None, literal) if literal == expected => {}
                _ => return None,
            }
        }
        segments.next().is_none().then_some(values)
    }
}
