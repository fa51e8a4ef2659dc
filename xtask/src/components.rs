//! Enforces the order of the components within the large state machines: a module may use only those before it.

use crate::source::Source;
use std::path::Path;

/// The top-level modules of each crate, lowest first.
const COMPONENTS: &[(&str, &str)] = &[
    (
        "crates/chunks/chunk",
        "bounds caches pace config validation work storage replicas read_load direct_readers versions requests resync stripes \
         fences paths permits ledger link scrub server",
    ),
    (
        "crates/chunks/chunk-store",
        "rng block_set rules journal_file error config formats request disk lifecycle cache space journal_writer \
         durability leaves replicas reads pages merge copies growth migration checkpoint throttle versions writes scrub \
         recovery store survey crash",
    ),
    (
        "crates/client/client",
        "bitmap window config op event env operations session quota calls queries attr_cache inspections locks servers detours \
         direct lease page_cache durability chunks snapshots fetch size buffer proxy write read share files flush writeback dispatch",
    ),
    (
        "crates/metadata/meta",
        "limits reserved_names budget holders background backlog config chunk_set context requests log divergence members web_tokens capacity observations hold \
         servers ledger sessions volumes owner_quotas details attr_caches leases freeze fences displaced views joins takeovers bases suspects maps grants \
         directories namespace snapshots clients recovery salvage encoding ha nodes relays permissions tokens census risks reporting \
         grace_periods volume_status dispatcher",
    ),
];

/// Returns the problems of one source file. `path` is relative to the root of the workspace.
pub fn check(path: &Path, source: &Source) -> Vec<String> {
    let in_crate =
        |(dir, order): &(&str, &'static str)| Some((path.strip_prefix(dir).ok()?.strip_prefix("src").ok()?, *order));
    let Some((file, order)) = COMPONENTS.iter().find_map(in_crate) else { return Vec::new() };
    let module = file.iter().next().and_then(|name| Path::new(name).file_stem()?.to_str()).unwrap_or_default();
    if module == "lib" {
        return Vec::new();
    }
    check_order(module, order, source).into_iter().map(|problem| format!("{}:{problem}", path.display())).collect()
}

fn check_order(module: &str, order: &str, source: &Source) -> Vec<String> {
    let rank = |name: &str| order.split_whitespace().position(|listed| listed == name);
    let Some(own) = rank(module) else {
        return vec![format!("1: add the module `{module}` to the order in xtask/src/components.rs")];
    };
    let mut problems = Vec::new();
    for (number, (line, _)) in (1..).zip(source.code.lines().zip(&source.in_test)).filter(|(_, (_, test))| !**test) {
        for rest in line.split("crate::").skip(1) {
            let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
            match rank(name) {
                Some(used) if used <= own => {}
                Some(_) => problems.push(format!(
                    "{number}: `{module}` must not use the later component `{name}`; return a value for its caller to route"
                )),
                None => problems.push(format!("{number}: import from one module by its name, as in `crate::MODULE::Item`")),
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_component_may_use_only_earlier_ones() {
        let problems = |module, text| check_order(module, "low middle high", &Source::parse(text)).len();
        assert_eq!(problems("middle", "use crate::low::A;\nuse crate::middle::B; // crate::high"), 0);
        assert_eq!(problems("middle", "fn f() { crate::high::g() }"), 1);
        assert_eq!(problems("middle", "use crate::{high, low};\nuse crate::Server;"), 2);
        assert_eq!(problems("middle", "#[cfg(test)]\nuse crate::high::A;"), 0);
        assert_eq!(problems("other", ""), 1);
    }
}
