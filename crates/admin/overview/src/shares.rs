//! The shares that have failed although their HA service runs.

use crate::advice::Advice;
use crate::{Verdict, Warning};
use ha::status::{State, Status};
use terminal::escape;
use warning_codes::WarningCode;

pub(crate) fn evaluate(advice: Advice, ha: &Status, verdict: &mut Verdict) {
    let is_running = |server: &str| ha.service_of(server).is_some_and(|service| service.state == State::Running);
    let current = advice.snapshot.unserved_shares.iter().filter(|unserved| is_running(&unserved.server));
    let names = Vec::from_iter(current.map(|unserved| escape::text(&unserved.share).to_string()));
    let Some(first) = names.first() else { return };
    verdict.healthy = false;
    let finding = format!("shares serve nothing, because no directory is at their path ({})", names.join(", "));
    let each = names.iter().map(|name| (name.clone(), format!("no directory is at the path of share {name}")));
    let (list, set) = (advice.command("share list"), advice.command(&format!("share set {first} --path PATH")));
    let remedy = format!("{list} shows the paths. Put a directory there, or choose another with {set}");
    verdict.warn(Warning::new(WarningCode::ShareNoDirectory, finding).with_subjects(each).advise(remedy));
}
