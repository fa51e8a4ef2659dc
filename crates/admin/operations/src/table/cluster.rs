//! The operations on hosts, disks, upgrades, settings and jobs.

use super::{ADMINISTRATOR, UNSCOPED};
use crate::Operation;
use crate::effect::{acts, destroys, reads};
use crate::resources::{cluster_settings, disks, hosts, jobs, scrubs, sites, space, stop_checks, upgrade};

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "hosts":
        "GET /hosts", list_hosts, UNSCOPED, hosts::list,
            ["host list"], reads(),
            "List the machines, by name. Every server, node and client belongs to one of them.";
        "GET /hosts/{host}", get_host, UNSCOPED, hosts::get,
            ["host list"], reads(),
            "Show a host.";
        "PUT /hosts/{host}/maintenance", start_maintenance, UNSCOPED, hosts::start_maintenance,
            ["maintenance start"], acts("Start the maintenance of `{host}`"),
            "Start the maintenance of a host. Its data is not re-replicated while it is offline. The response has a warning if \
            stopping the host would interrupt the cluster. The id of a chunk server may take the place of the host.";
        "DELETE /hosts/{host}/maintenance", end_maintenance, UNSCOPED, hosts::end_maintenance,
            ["maintenance end"], acts("End the maintenance of `{host}`"),
            "End the maintenance of a host.";
        "GET /hosts/{host}/stop-check", check_host_stop, UNSCOPED, stop_checks::get,
            ["host ok-to-stop"], reads(),
            "Show whether all data would stay available if a host stopped now.";
        "GET /hosts/{host}/removal", check_host_removal, UNSCOPED, hosts::check_removal,
            ["host remove"], reads(),
            "Show whether a host can be removed now, and what that would do.";
        "DELETE /hosts/{host}", remove_host, ADMINISTRATOR, hosts::remove,
            ["host remove"], destroys(hosts::removal),
            "Remove a running or dead host, with its servers, its node and its key. It is refused if data or the quorum would be \
            lost, and for the server's own host. Cancelling the operation while replicas move keeps the host.";
        "DELETE /hosts/{host}/removal", cancel_host_removal, ADMINISTRATOR, hosts::cancel_removal,
            ["host remove"], acts("Cancel the removal of host `{host}`"),
            "End an unfinished removal, and keep the host.";
    }
    operations! { all, "disks":
        "GET /hosts/{host}/devices", list_devices, UNSCOPED, disks::list_devices,
            ["disk devices"], reads(),
            "List the block devices of a host that the cluster does not use. The host must run its disk monitor.";
        "POST /hosts/{host}/disks/check", check_new_disk, ADMINISTRATOR, disks::check_addition,
            ["disk add"], acts("Check device {path} of host `{host}`"),
            "Check whether a device can be added. Nothing is changed.";
        "POST /hosts/{host}/disks", add_disk, ADMINISTRATOR, disks::add,
            ["disk add"], acts("Add disk {path} of host `{host}`"),
            "Format an empty device, and start a chunk server on it. A host with encrypted disks encrypts the new one too. The \
            operation cannot be cancelled.";
        "POST /disks/{disk}/check", check_replacement, ADMINISTRATOR, disks::check_replacement,
            ["disk replace"], acts("Check device {path} as a replacement of disk {disk}"),
            "Check whether a device of the same host can replace a disk. Nothing is changed.";
        "POST /disks/{disk}/replace", replace_disk, ADMINISTRATOR, disks::replace,
            ["disk replace"], acts("Replace disk {disk} with {path}"),
            "Add an empty device of the same host, and start to remove the disk.";
        "PUT /disks/{disk}/drain", drain_disk, ADMINISTRATOR, disks::drain,
            ["cs remove"], acts("Drain disk {disk}"),
            "Start to move all replicas off a disk. Its chunk server leaves the cluster once it is empty.";
        "DELETE /disks/{disk}/drain", cancel_drain, ADMINISTRATOR, disks::cancel_drain,
            ["cs remove"], acts("End the draining of disk {disk}"),
            "End the draining or the removal of a disk, and keep the disk.";
        "DELETE /disks/{disk}", remove_disk, ADMINISTRATOR, disks::remove,
            ["disk remove"], acts("Remove disk {disk}"),
            "Move the data of a working or dead disk to the others, and remove the disk. It is refused if data or redundancy \
            would be lost. Cancelling the operation keeps the disk.";
    }
    operations! { all, "cluster":
        "GET /upgrade", get_upgrade, UNSCOPED, upgrade::get,
            ["upgrade status"], reads(),
            "Show the feature level, and what keeps it from being raised.";
        "POST /upgrade/finalize", finalize_upgrade, ADMINISTRATOR, upgrade::finalize,
            ["upgrade finalize"], acts("Finalize the upgrade"),
            "Raise the feature level to that of this server's release. The upgrade cannot be rolled back afterwards.";
        "GET /scrub", get_scrub, UNSCOPED, scrubs::get,
            ["scrub"], reads(),
            "Show the latest manual scrub, and what all scrubs have found.";
        "POST /scrub", start_scrub, UNSCOPED, scrubs::start,
            ["scrub"], acts("Start a scrub of the cluster"),
            "Start to verify all stored data, and to repair corruption. Warning: a repeated request starts another scrub.";
        "GET /space/breakdown", get_space_breakdown, UNSCOPED, space::get,
            ["space"], reads(),
            "Show what holds the used disk space, by volume and directory. The time that it takes grows with the number of chunks.";
        "GET /sites", list_sites, UNSCOPED, sites::list,
            ["site list"], reads(),
            "List the sites by name, and whether the cluster would survive the loss of each.";
        "GET /preferred-site", get_preferred_site, UNSCOPED, sites::get_preferred,
            ["site list"], reads(),
            "Show the site that should continue when only the link between the sites fails, and whether it has the leader.";
        "PUT /preferred-site", prefer_site, ADMINISTRATOR, sites::prefer,
            ["site prefer"], acts("Prefer site `{site}`"),
            "Name the preferred site. The metadata leader moves there, unless that site is lost or lacks recent writes.";
        "DELETE /preferred-site", remove_site_preference, ADMINISTRATOR, sites::remove_preference,
            ["site prefer"], acts("Prefer no site"),
            "Prefer no site.";
        "GET /settings", list_settings, UNSCOPED, cluster_settings::list,
            ["config list", "config get"], reads(),
            "List the cluster's settings, by name.";
        "PUT /settings/{setting}", change_setting, ADMINISTRATOR, cluster_settings::set,
            ["config set"], acts("Set {setting} to {value}"),
            "Change a setting. All servers and mounts apply it within seconds.";
        "DELETE /settings/{setting}", reset_setting, ADMINISTRATOR, cluster_settings::reset,
            ["config set"], acts("Restore the default of {setting}"),
            "Restore the default of a setting.";
        "PUT /jobs/{job}/pause", pause_job, UNSCOPED, jobs::pause,
            ["jobs"], acts("Pause job `{job}`"),
            "Pause a background job.";
        "DELETE /jobs/{job}/pause", resume_job, UNSCOPED, jobs::resume,
            ["jobs"], acts("Resume job `{job}`"),
            "Resume a background job.";
    }
}
