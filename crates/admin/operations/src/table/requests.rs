//! The operations on other requests: their previews, and their work in the background.

use super::{MANAGE, READ};
use crate::Operation;
use crate::effect::{acts, reads};
use crate::resources::{background, imports, previews};

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "operations":
        "GET /operations", list_operations, READ, background::list,
            [], reads(),
            "List the operations that the token could have started, by id. The server remembers the last 1000.";
        "GET /operations/{id}", get_operation, READ, background::get,
            [], reads(),
            "Show an operation.";
        "PUT /operations/{id}/data", send_import_data, MANAGE, imports::append,
            ["volume import"], acts("Send data to operation {id}"),
            "Send an import's file, or a part of it. After an interruption, continue at the operation's `received`.";
        "POST /operations/{id}/cancel", cancel_operation, READ, background::cancel,
            [], acts("Cancel operation {id}"),
            "Ask an operation to stop. It ends once its reads and writes in flight have completed. The token must be one \
            that could have started it.";
        "POST /previews", preview, READ, previews::create,
            [], reads(),
            "Show what a request would destroy, without making it. The caller must be allowed to make that request.";
    }
}
