//! Checks and runs the requests that a server receives.

use crate::operation::{Parsed, Work};
use crate::running::{Monitor, Running};
use crate::values::ImpactId;
use crate::{Arguments, Caller, Destruction, EXPECT_PARAMETER, Error, Lane, Needs, Operation, Reply};
use manage::{Cluster, ErrorKind};
use std::sync::Arc;

/// What a handler works with.
pub(crate) struct Call {
    /// It reports to `monitor`.
    pub cluster: Cluster,
    pub caller: Caller,
    pub monitor: Arc<Monitor>,
    pub running: Arc<Running>,
    /// The request without its secrets.
    pub description: String,
}

/// A request that is valid, and that its caller may make.
pub struct Prepared {
    pub lane: Lane,
    /// What it does, in plain words. A read has only the summary of its operation.
    pub action: String,
    /// The request without its secrets, for the log.
    pub description: String,
    /// The volumes that it concerns, apart from one that its path names as `/volumes/NAME`.
    pub other_volumes: Vec<String>,
    /// A successful [`Self::run`] only starts the change.
    pub continues: bool,
    /// It checks the caller's password, so its attempts must be limited.
    pub checks_password: bool,
    pub(crate) destruction: Option<Destruction>,
    expected: Option<ImpactId>,
    work: Work,
    caller: Caller,
    running: Arc<Running>,
}

impl Prepared {
    /// Has `report` called with the error, if any, when a transfer or an operation in the background ends.
    pub fn on_end(&mut self, report: impl Fn(Option<&Error>) + Send + Sync + 'static) {
        self.caller.on_end = Some(Arc::new(report));
    }

    pub fn run(self, cluster: Cluster) -> Result<Reply, Error> {
        let Prepared { description, destruction, expected, work, caller, running, .. } = self;
        let monitor = Arc::new(Monitor::default());
        let cluster = cluster.with_observer(monitor.clone());
        let cluster = match (expected, destruction) {
            (Some(expected), Some(destruction)) => destruction.require_unchanged(&cluster, &expected)?,
            (Some(_), None) => {
                let why = format!("this request destroys nothing, so it takes no `{EXPECT_PARAMETER}`");
                return Err(Error::of(ErrorKind::InvalidInput, why));
            }
            (None, _) => cluster,
        };
        work(Call { cluster, caller, monitor, running, description })
    }
}

/// The state of one server.
#[derive(Default)]
pub struct Server {
    pub(crate) running: Arc<Running>,
}

impl Server {
    /// Checks a request without contacting the cluster.
    pub fn prepare(&self, operation: &Operation, mut arguments: Arguments, caller: Caller) -> Result<Prepared, Error> {
        // A scope allows no more than its role does, and its refusal names the missing right.
        if caller.scope.is_none() {
            caller.require_role(operation.role())?;
        }
        let expected = if operation.is_destructive { take_expectation(&mut arguments)? } else { None };
        let Parsed { work, destruction } = operation.parse(&arguments)?;
        caller.require(operation.needs, arguments.volume())?;
        let action = match (&destruction, operation.template) {
            (Some(destruction), _) => destruction.action().into(),
            (None, Some(template)) => arguments.fill(template),
            (None, None) => operation.summary().into(),
        };
        Ok(Prepared {
            lane: operation.lane,
            action,
            description: arguments.describe(),
            other_volumes: arguments.other_volumes(operation.path),
            continues: operation.continues,
            checks_password: matches!(operation.needs, Needs::OwnPassword),
            destruction,
            expected,
            work,
            caller,
            running: self.running.clone(),
        })
    }
}

fn take_expectation(arguments: &mut Arguments) -> Result<Option<ImpactId>, Error> {
    let expected = arguments.take_parameter(EXPECT_PARAMETER)?.map(|text| text.parse()).transpose();
    expected.map_err(|why| Error::malformed(format!("invalid `{EXPECT_PARAMETER}` in the query: {why}")))
}
