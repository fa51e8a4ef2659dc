//! The operations that remove iSCSI targets and their parts.

use super::{count, missing};
use crate::{Destruction, Impact};
use manage::Cluster;
use manage::targets::TargetView;

fn of_target(
    operation: &'static str,
    action: String,
    target: &str,
    examine: impl Fn(&TargetView) -> manage::Result<Impact> + Send + Sync + 'static,
) -> Destruction {
    let target = target.to_owned();
    Destruction::new(operation, action, move |cluster: &Cluster| examine(&cluster.targets().info(&target)?.config))
}

pub fn deletion(target: &str) -> Destruction {
    of_target("delete_target", format!("Delete iSCSI target `{target}`"), target, |view| {
        let luns = count(view.luns.len(), "LUN");
        let accounts = count(view.accounts.len(), "CHAP account");
        let loss = format!("iSCSI target `{}` with {luns} and {accounts}, but no volume", view.name);
        Ok(Impact::new((&view.iqn, &view.luns, &view.accounts), Some(loss)))
    })
}

pub fn lun_removal(target: &str, number: u32) -> Destruction {
    of_target("delete_lun", format!("Remove LUN {number} from iSCSI target `{target}`"), target, move |view| {
        let name = format!("LUN {number} of iSCSI target `{}`", view.name);
        let lun = view.luns.iter().find(|lun| u32::from(lun.number) == number).ok_or_else(|| missing(&name))?;
        let loss = format!("{name} with its reservations, but not its volume `{}`", lun.volume);
        Ok(Impact::new((&view.iqn, &lun.volume), Some(loss)))
    })
}

pub fn account_removal(target: &str, user: &str) -> Destruction {
    let action = format!("Remove CHAP account `{user}` from iSCSI target `{target}`");
    let user = user.to_owned();
    of_target("delete_account", action, target, move |view| {
        let name = format!("CHAP account `{user}` of iSCSI target `{}`", view.name);
        if !view.accounts.contains(&user) {
            return Err(missing(&name));
        }
        Ok(Impact::new(&view.iqn, Some(format!("the secret and the sessions of {name}"))))
    })
}

pub fn mutual_account_removal(target: &str) -> Destruction {
    let action = format!("Remove the mutual CHAP account of iSCSI target `{target}`");
    of_target("delete_mutual_account", action, target, |view| {
        let name = format!("the mutual CHAP account of iSCSI target `{}`", view.name);
        let user = view.target_account.as_ref().ok_or_else(|| missing(&name))?;
        Ok(Impact::new((&view.iqn, user), Some(format!("the secret of {name}"))))
    })
}
