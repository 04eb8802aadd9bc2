//! Keeps second copies of shared mechanisms from appearing. The tests read the code of each package's
//! library or executable, without its tests.

use super::{circles::paths_by_file, members, metadata, root};
use std::{collections::BTreeSet, fs};

/// The files that may call `fs::rename`, grouped by their reason.
const RENAMING: [&str; 29] = [
    // This file implements atomic replacement for all others.
    "proto/files/src/lib.rs",
    // The simulator substitutes its own disk for this file's trait.
    "coordinator/src/files.rs",
    // A partial transfer outlives a failure so that it can resume, or is shared between tasks.
    "cli/client/src/transfer/saving.rs",
    "coordinator/src/artifacts/disk.rs",
    "coordinator/src/artifacts/objects.rs",
    "worker/hub/src/download.rs",
    "worker/src/artifacts/cache.rs",
    "worker/src/run/models/files.rs",
    // These files publish a directory or a socket, or a file from a staging directory.
    "cli/client/src/catalog/download.rs",
    "cli/src/open/generation.rs",
    "coordinator/src/recovery.rs",
    "kernels/src/gpu/mock/build.rs",
    "worker/src/run/array/programs/ssh_access.rs",
    "worker/src/run/array/programs/checkpoint/restoring.rs",
    "worker/src/run/array/programs/container/environment.rs",
    "worker/src/run/array/programs/task_dir.rs",
    // These files move entries that exist already.
    "cli/client/src/proof/paid_model.rs",
    "cli/src/share.rs",
    "cli/src/share/desktop/paths.rs",
    "coordinator/src/history/location.rs",
    "worker/container/src/remove.rs",
    "worker/src/journal.rs",
    "worker/src/launcher/files.rs",
    "worker/src/run/array/programs/checkpoint/kept/inputs.rs",
    "worker/src/run/array/programs/outputs.rs",
    "worker/src/run/language/steps/files.rs",
    "worker/src/run/tenants.rs",
    // An SFTP client asks for these renames.
    "worker/ssh/src/sftp/extensions.rs",
    "worker/ssh/src/sftp/files.rs",
];

/// The files that may configure an HTTP client. The container engine's client uses a Unix socket, and
/// has no TLS, proxy or redirects.
const CONFIGURING_HTTP: [&str; 2] =
    ["proto/http/src/client.rs", "worker/container/src/engine/socket.rs"];

/// Returns the files that name a path whose last two segments are selected, or that contain one of
/// the method `calls`.
fn files_using(is_selected: impl Fn(&str, &str) -> bool, calls: &[&str]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for member in members(&metadata()) {
        for (file, paths) in paths_by_file(&root().join(member).join("src")) {
            let text = fs::read_to_string(&file).unwrap();
            let mut ends = paths.iter().filter_map(|path| path.last_chunk());
            if ends.any(|[parent, name]| is_selected(parent, name))
                || calls.iter().any(|call| text.contains(call))
            {
                found.insert(file.strip_prefix(root()).unwrap().display().to_string());
            }
        }
    }
    found
}

fn assert_listed(found: &BTreeSet<String>, listed: &[&str], remedy: &str) {
    let listed: BTreeSet<String> = listed.iter().map(|file| (*file).to_owned()).collect();
    let new: Vec<_> = found.difference(&listed).collect();
    assert!(new.is_empty(), "{new:?} must {remedy}, or be listed here with a reason");
    let stale: Vec<_> = listed.difference(found).collect();
    assert!(stale.is_empty(), "{stale:?} no longer need to be listed");
}

#[test]
fn files_are_replaced_through_one_package() {
    let is_rename = |parent: &str, name: &str| (parent, name) == ("fs", "rename");
    // These methods of `tempfile` rename too.
    let found = files_using(is_rename, &[".persist(", ".persist_noclobber("]);
    assert_listed(&found, &RENAMING, "replace files with matrixai-files");
}

#[test]
fn http_clients_are_configured_in_one_package() {
    let creates_client = |parent: &str, name: &str| match parent {
        "Agent" => ["config_builder", "new_with_config", "new_with_defaults"].contains(&name),
        "ureq" => ["agent", "delete", "get", "head", "post", "put", "run"].contains(&name),
        _ => false,
    };
    let found = files_using(creates_client, &[]);
    assert_listed(&found, &CONFIGURING_HTTP, "use a client of matrixai-http");
}
