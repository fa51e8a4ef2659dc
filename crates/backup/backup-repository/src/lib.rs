//! Backs up and restores disk images in restic's repository format.
