//! Tells an upgraded cluster about the protective settings that new clusters have.

use crate::advice::Advice;
use crate::{Step, Verdict, Warning};
use warning_codes::WarningCode;
use wire::hello::FEATURE_LEVEL;
use wire::settings::{INITIAL_VALUES, InitialValue, STRICT_DOMAINS};

/// Adds one warning for all of them. Call it after the space has been evaluated.
pub(crate) fn evaluate(advice: Advice, verdict: &mut Verdict) {
    let Some(records) = &advice.snapshot.records else { return };
    // Some of the settings need a finalized upgrade.
    if advice.snapshot.metadata.as_ref().is_none_or(|status| status.level < FEATURE_LEVEL) {
        return;
    }
    // An operator who has set the default has decided against the protection.
    let is_unset = |initial: &&InitialValue| records.settings.iter().all(|(name, _)| name != initial.setting.name);
    let mut missing =
        Vec::from_iter(INITIAL_VALUES.iter().filter(|initial| initial.protection.is_some()).filter(is_unset));
    let is_upgraded = records.policy.is_some() || missing.iter().any(|initial| !initial.needs_init);
    if verdict.warnings.iter().any(|warning| warning.code == WarningCode::DomainsNotStrict) {
        missing.retain(|initial| *initial.setting != STRICT_DOMAINS);
    }
    if !is_upgraded || missing.is_empty() {
        return;
    }
    let protections = Vec::from_iter(missing.iter().filter_map(|initial| initial.protection)).join("; ");
    let finding = format!("this cluster lacks settings that protect new clusters against: {protections}");
    let step = Step::Configure(missing.iter().map(|initial| (initial.setting, initial.value)).collect());
    let remedy = format!("Run {}. To do without one of them, set it to 0", advice.run(&step));
    verdict.warn(Warning::new(WarningCode::SettingsMissing, finding).advise(remedy).with_step(step));
}
