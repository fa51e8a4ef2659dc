//! Reports the files whose loss of data has been accepted.

use crate::advice::Advice;
use crate::metadata::describe;
use crate::volumes::name_of;
use crate::{Step, Verdict, Warning};
use warning_codes::WarningCode;

/// The cluster stays healthy, because an operator has decided to continue with this data.
pub(crate) fn evaluate(advice: Advice, verdict: &mut Verdict) {
    let Some(records) = &advice.snapshot.records else { return };
    let files = &records.damaged_files;
    if files.is_empty() {
        return;
    }
    let names = Vec::from_iter(files.iter().map(describe)).join(", ");
    let more = if records.may_have_more { " and possibly other files" } else { "" };
    verdict.safe.add_detail("some files are damaged");
    let finding = format!(
        "parts of {names}{more} may be zeros or outdated, because a loss was accepted; {} lists all files",
        advice.command("metadata report")
    );
    let mut warning = Warning::new(WarningCode::DataDamaged, finding);
    let volumes = advice.snapshot.volumes.iter().flatten();
    warning.volumes = volumes.filter(|volume| files.iter().any(|file| file.ino == volume.ino)).map(name_of).collect();
    let path = files.iter().find_map(|file| str::from_utf8(file.path.as_deref()?).ok());
    let of_volume = warning.volumes.first().cloned().map(Step::ClearVolumeDamage);
    verdict.warn(match of_volume.or(path.map(|path| Step::ClearDamage(path.into()))) {
        Some(step) => {
            let remedy =
                format!("Restore or delete each one. Or check its content, and then run {}", advice.run(&step));
            warning.advise(remedy).with_step(step)
        }
        None => warning.advise("Restore or delete each one"),
    });
}
