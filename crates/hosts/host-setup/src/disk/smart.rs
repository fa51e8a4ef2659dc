//! Reads the health of an ATA, NVMe or SCSI disk from `smartctl --json`.

use super::tool;
use serde_json::Value;
use session::disks::{Device, Health};
use std::io::ErrorKind;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The ids of the ATA attributes that count bad sectors.
const ATA_SECTOR_COUNTS: [(u64, &str); 3] = [(5, "reallocated"), (197, "pending"), (198, "uncorrectable")];
/// The bits of the critical warning in NVMe's health log.
const NVME_WARNINGS: [(Health, &str); 6] = [
    (Health::Failing, "spare capacity is below its threshold"),
    (Health::Warning, "the temperature is outside its limits"),
    (Health::Failing, "reliability is degraded"),
    (Health::Failing, "the media are read-only"),
    (Health::Failing, "the backup of volatile memory has failed"),
    (Health::Failing, "the persistent memory region is unreliable"),
];
const NVME_TEMPERATURE_WARNING: u64 = 1 << 1;
/// The bit of smartctl's exit status for a failure in the self-test log.
const EXIT_SELF_TEST_FAILED: u64 = 1 << 7;

/// Adds what smartctl reports to what is known of a device.
pub fn examine(known: Device) -> Device {
    let unknown = |reason: String| Device { health: Health::Unknown, reason: Some(reason), ..known.clone() };
    // The exit status is a set of findings, and is part of the output.
    match tool::output(tool::command("smartctl").args(["--json", "--all", &known.path]), TIMEOUT) {
        Ok(output) => match serde_json::from_slice(&output.stdout) {
            Ok(json) => interpret(&json, known),
            Err(_) => unknown("smartctl printed no JSON; install smartmontools 7.0 or later".into()),
        },
        Err(e) if e.kind() == ErrorKind::NotFound => unknown("smartctl is missing; install smartmontools".into()),
        Err(e) => unknown(format!("smartctl failed: {e}")),
    }
}

fn interpret(json: &Value, known: Device) -> Device {
    let text = |value: &Value| value.as_str().map(str::trim).filter(|text| !text.is_empty()).map(String::from);
    let mut findings = [ata_findings(json), nvme_findings(json), scsi_findings(json)].concat();
    if json["smartctl"]["exit_status"].as_u64().is_some_and(|status| status & EXIT_SELF_TEST_FAILED != 0) {
        findings.push((Health::Warning, "a self-test has failed".into()));
    }
    match json["smart_status"]["passed"].as_bool() {
        Some(true) => {}
        // An NVMe disk fails its assessment while it is too hot, and passes it again afterwards.
        Some(false) if json["nvme_smart_health_information_log"]["critical_warning"] == NVME_TEMPERATURE_WARNING => {}
        Some(false) => {
            let cause = text(&json["smart_status"]["scsi"]["ie_string"]).map_or(String::new(), |s| format!(" ({s})"));
            findings.insert(0, (Health::Failing, format!("the SMART self-assessment has failed{cause}")));
        }
        None => {
            let message = text(&json["smartctl"]["messages"][0]["string"]);
            findings.push((Health::Unknown, message.unwrap_or_else(|| "the device reports no SMART status".into())));
        }
    }
    let health = findings.iter().map(|(health, _)| *health).max().unwrap_or(Health::Ok);
    let reasons = Vec::from_iter(findings.into_iter().map(|(_, reason)| reason));
    Device {
        model: text(&json["model_name"]).or_else(|| text(&json["scsi_model_name"])).or(known.model),
        serial: text(&json["serial_number"]).or(known.serial),
        path: known.path,
        health,
        reason: (!reasons.is_empty()).then(|| reasons.join("; ")),
    }
}

fn count(number: Option<u64>, what: &str) -> Option<(Health, String)> {
    number.filter(|number| *number > 0).map(|number| (Health::Warning, format!("{what}: {number}")))
}

fn ata_findings(json: &Value) -> Vec<(Health, String)> {
    let finding = |attribute: &Value| {
        if attribute["when_failed"] == "now" {
            // The others measure age.
            let health = if attribute["flags"]["prefailure"] == true { Health::Failing } else { Health::Warning };
            return Some((health, format!("{} has reached its threshold", attribute["name"].as_str()?)));
        }
        let (_, state) = ATA_SECTOR_COUNTS.iter().find(|(id, _)| attribute["id"] == *id)?;
        // The raw value may pack several counters, of which the text shows the main one first.
        let sectors = attribute["raw"]["string"].as_str()?.split([' ', '/']).next()?.parse().ok();
        count(sectors, &format!("{state} sectors"))
    };
    json["ata_smart_attributes"]["table"].as_array().into_iter().flatten().filter_map(finding).collect()
}

fn nvme_findings(json: &Value) -> Vec<(Health, String)> {
    let log = &json["nvme_smart_health_information_log"];
    let bits = log["critical_warning"].as_u64().unwrap_or(0);
    let warnings = NVME_WARNINGS.iter().enumerate().filter(|(bit, _)| bits >> bit & 1 != 0);
    let worn = log["percentage_used"].as_u64().filter(|percent| *percent >= 100);
    (warnings.map(|(_, (health, reason))| (*health, reason.to_string())))
        .chain(worn.map(|percent| (Health::Warning, format!("{percent} % of the rated endurance is used"))))
        .chain(count(log["media_errors"].as_u64(), "media errors"))
        .collect()
}

fn scsi_findings(json: &Value) -> Vec<(Health, String)> {
    let errors =
        ["read", "write", "verify"].map(|kind| &json["scsi_error_counter_log"][kind]["total_uncorrected_errors"]);
    let errors = errors.iter().filter_map(|errors| errors.as_u64()).fold(0, u64::saturating_add);
    let defects = count(json["scsi_grown_defect_list"].as_u64(), "grown defects");
    defects.into_iter().chain(count(Some(errors), "uncorrected errors")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn verdict(json: Value) -> (Health, String) {
        let device = interpret(&json, Device::default());
        (device.health, device.reason.unwrap_or_default())
    }

    #[test]
    fn ata() {
        let output = |passed: bool, id: u8, name: &str, when_failed: &str, prefailure: bool, raw: &str| {
            let attribute = json!({
                "id": id, "name": name, "value": 90, "worst": 90, "thresh": 10, "when_failed": when_failed,
                "flags": { "prefailure": prefailure }, "raw": { "value": 1u64 << 32, "string": raw },
            });
            json!({
                "device": { "protocol": "ATA" }, "model_name": "ACME HD4000", "serial_number": " A1 ",
                "smart_status": { "passed": passed }, "ata_smart_attributes": { "table": [attribute] },
            })
        };
        let healthy = interpret(&output(true, 5, "Reallocated_Sector_Ct", "", true, "0 (1 0)"), Device::default());
        assert_eq!(healthy.to_string(), " (ACME HD4000, serial number A1)");
        assert_eq!((healthy.health, healthy.reason), (Health::Ok, None));
        let pending = output(true, 197, "Current_Pending_Sector", "", false, "8");
        assert_eq!(verdict(pending), (Health::Warning, "pending sectors: 8".into()));
        assert_eq!(verdict(output(true, 190, "Airflow_Temperature_Cel", "past", false, "41")).0, Health::Ok);
        assert_eq!(verdict(output(true, 190, "Airflow_Temperature_Cel", "now", false, "61")).0, Health::Warning);
        assert_eq!(verdict(output(true, 10, "Spin_Retry_Count", "now", true, "9")).0, Health::Failing);
        let reason = "the SMART self-assessment has failed; Reallocated_Sector_Ct has reached its threshold";
        assert_eq!(
            verdict(output(false, 5, "Reallocated_Sector_Ct", "now", true, "4000")),
            (Health::Failing, reason.into())
        );
    }

    #[test]
    fn nvme() {
        let output = |warning: u8, used: u8, errors: u8| {
            verdict(json!({
                "device": { "protocol": "NVMe" }, "smart_status": { "passed": warning == 0, "nvme": { "value": warning } },
                "nvme_smart_health_information_log":
                    { "critical_warning": warning, "percentage_used": used, "media_errors": errors },
            }))
        };
        assert_eq!(output(0, 99, 0), (Health::Ok, String::new()));
        assert_eq!(
            output(0, 100, 2),
            (Health::Warning, "100 % of the rated endurance is used; media errors: 2".into())
        );
        assert_eq!(output(2, 0, 0), (Health::Warning, "the temperature is outside its limits".into()));
        for warning in [1, 3, 4, 8, 16, 32, 64] {
            assert_eq!(output(warning, 0, 0).0, Health::Failing, "{warning}");
        }
    }

    #[test]
    fn scsi() {
        let output = |status: Value, defects: u8, errors: u8| {
            json!({
                "device": { "protocol": "SCSI" }, "scsi_model_name": "ACME SAS900", "smart_status": status,
                "scsi_grown_defect_list": defects,
                "scsi_error_counter_log": { "read": { "total_uncorrected_errors": errors }, "write": { "total_uncorrected_errors": errors } },
            })
        };
        let healthy = interpret(&output(json!({ "passed": true }), 0, 0), Device::default());
        assert_eq!((healthy.health, healthy.model.as_deref()), (Health::Ok, Some("ACME SAS900")));
        let worn = verdict(output(json!({ "passed": true }), 3, 1));
        assert_eq!(worn, (Health::Warning, "grown defects: 3; uncorrected errors: 2".into()));
        let status = json!({ "passed": false, "scsi": { "asc": 93, "ascq": 0, "ie_string": "THRESHOLD EXCEEDED" } });
        let reason = "the SMART self-assessment has failed (THRESHOLD EXCEEDED)";
        assert_eq!(verdict(output(status, 0, 0)), (Health::Failing, reason.into()));
    }

    #[test]
    fn a_disk_without_a_status_is_never_ok() {
        let message = "/dev/vda: Unable to detect device type";
        let output =
            json!({ "smartctl": { "exit_status": 1, "messages": [{ "string": message, "severity": "error" }] } });
        assert_eq!(verdict(output), (Health::Unknown, message.into()));
        for output in
            [json!({}), json!([]), json!({ "smart_status": { "passed": "yes" } }), json!({ "smart_status": 1 })]
        {
            assert_eq!(verdict(output).0, Health::Unknown);
        }
        let self_test = json!({ "smartctl": { "exit_status": 128 }, "smart_status": { "passed": true } });
        assert_eq!(verdict(self_test).0, Health::Warning);
    }
}
