//! The operations on directories and their snapshots, and on NFS and SMB shares.

use super::{ADMINISTRATOR, UNSCOPED};
use crate::Operation;
use crate::effect::{acts, destroys, may_destroy, reads};
use crate::resources::{directories, directory_snapshots, share_users, shares};

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "directories":
        "GET /directories", list_directories, UNSCOPED, directories::list,
            ["fs ls"], reads(),
            "List the directories in a directory, by name. Among many files, a page can be short or empty although another \
            follows.";
        "POST /directories", create_directory, UNSCOPED, directories::create,
            ["fs mkdir"], acts("Create directory `{path}`"),
            "Create a directory. Its parent must exist.";
        "GET /directory", get_directory, UNSCOPED, directories::get,
            ["attr get"], reads(),
            "Show the usage, the quota and the layout of a directory.";
        "PATCH /directory/quota", set_directory_quota, UNSCOPED, directories::set_quota,
            ["attr set"], acts("Change the quota of directory `{path}`"),
            "Set or remove the limits of a directory. Those of the root also cover the volumes, and need an administrator.";
        "PATCH /directory/layout", set_directory_layout, UNSCOPED, directories::set_layout,
            ["attr set"], acts("Change the layout of directory `{path}`"),
            "Change the layout that a directory's new files get, and optionally that of all below it. The replicas follow \
            after the operation has ended. The root also has the volumes below it, and needs an administrator.";
        "GET /directory/snapshots", list_directory_snapshots, UNSCOPED, directory_snapshots::list,
            ["fs snapshots"], reads(),
            "List the snapshots and the schedules of a directory.";
        "POST /directory/snapshots", take_directory_snapshot, UNSCOPED, directory_snapshots::take,
            ["fs snapshot"], acts("Take snapshot `{path}@{name}`"),
            "Take a snapshot of a directory with everything below it. The files may be in use.";
        "DELETE /directory/snapshots/{snapshot}", delete_directory_snapshot, UNSCOPED, directory_snapshots::delete,
            ["fs snapshot"], destroys(directory_snapshots::deletion),
            "Delete a snapshot of a directory. Its clones keep their content.";
        "POST /directory/snapshots/{snapshot}/rollback", roll_back_directory, UNSCOPED, directory_snapshots::roll_back,
            ["fs rollback"], destroys(directory_snapshots::rollback_destruction),
            "Return a directory to a snapshot. All its snapshots stay. After an interruption, the directory has files of \
            both versions until this is repeated. Warning: repeating it discards what was changed since.";
        "PUT /directory/schedules/{interval}", set_directory_schedule, UNSCOPED, directory_snapshots::set_schedule,
            ["fs schedule"],
            may_destroy("Set a snapshot schedule of `{path}`", directory_snapshots::schedule_change),
            "Take a snapshot of a directory once in each interval.";
        "DELETE /directory/schedules/{interval}", delete_directory_schedule, UNSCOPED, directory_snapshots::delete_schedule,
            ["fs schedule"], acts("End the snapshots of `{path}` every {interval} s"),
            "End a schedule of a directory. Its snapshots stay.";
    }
    operations! { all, "shares":
        "GET /shares", list_shares, UNSCOPED, shares::list,
            ["share list"], reads(),
            "List the NFS and SMB shares, by name.";
        "POST /shares", add_share, UNSCOPED, shares::add,
            ["share add"], acts("Share `{path}` over {protocol}"),
            "Share a directory. The response does not wait until the share runs.";
        "PATCH /shares/{share}", change_share, UNSCOPED, shares::change,
            ["share set"], acts("Change share `{share}`"),
            "Change the directory, the clients or the profile of a share. SMB clients are disconnected, and reconnect.";
        "PATCH /shares/{share}/options", change_share_options, ADMINISTRATOR, shares::change_options,
            ["share set"], acts("Change the server options of share `{share}`"),
            "Add options to the configuration of a share's Samba or NFS-Ganesha, or remove them. The server restarts.";
        "DELETE /shares/{share}", remove_share, UNSCOPED, shares::remove,
            ["share remove"], destroys(shares::removal),
            "Stop a share, and delete it with its users. The directory and its files stay.";
        "GET /shares/{share}/users", list_share_users, UNSCOPED, share_users::list,
            ["share user list"], reads(),
            "List the users of an SMB share, by name.";
        "POST /shares/{share}/users", add_share_user, ADMINISTRATOR, share_users::add,
            ["share user add"], acts("Add user `{name}` to share `{share}`"),
            "Add a user to an SMB share. The files' permissions apply to the user's ids.";
        "PATCH /shares/{share}/users/{user}", change_share_user, ADMINISTRATOR, share_users::change,
            ["share user set"], acts("Change user `{user}` of share `{share}`"),
            "Change the groups or the rights of a share's user. The sessions of that user end.";
        "PUT /shares/{share}/users/{user}/password", set_share_password, ADMINISTRATOR, share_users::set_password,
            ["share user password"], acts("Set the password of user `{user}` of share `{share}`"),
            "Change the password of a share's user. The sessions of that user end.";
        "DELETE /shares/{share}/users/{user}", remove_share_user, ADMINISTRATOR, share_users::remove,
            ["share user remove"], destroys(share_users::removal),
            "Remove a user from a share. The sessions of that user end.";
    }
}
