//! Scenario syntax for volumes, deletions, storage bills and sealed keys.

use super::{Args, World, named_hash};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_state::ids::VolumeId;
use std::collections::BTreeMap;

/// Builds a storage command, or returns `None` if `command` is not one.
pub(super) fn command(world: &World, command: &str, args: &Args<'_>) -> Option<Kind> {
    let id = |key| args.get(key).map(|name| world.named(name).to_vec()).unwrap_or_default();
    let hash = |key| named_hash(args.required(key)).to_vec();
    Some(match command {
        "create_volume" => Kind::CreateVolume(v1::CreateVolume {
            name: args.required("name").to_owned(),
            key: sealed_keys(args).pop(),
        }),
        "commit_volume" => Kind::CommitVolume(v1::CommitVolume {
            volume: id("volume"),
            manifest: if args.number("keeps_files", 0) == 1 {
                Vec::new()
            } else {
                hash("manifest")
            },
            dirty: args.number("dirty", 0) == 1,
            bytes: args.number("bytes", 1),
            version: args.number("version", 0),
            job: id("job"),
            attempt: args.number("attempt", 0) as u32,
        }),
        "delete_volume" => Kind::DeleteVolume(v1::DeleteVolume { volume: id("volume") }),
        "grant_keys" => Kind::GrantKeys(v1::GrantKeys { job: id("job"), keys: sealed_keys(args) }),
        "confirm_machine" => Kind::ConfirmMachine(v1::ConfirmMachine {
            machine: world.machine(args.required("machine")).0.to_vec(),
        }),
        "delete_job" => Kind::DeleteJob(v1::DeleteJob { job: id("job") }),
        "renew_urls" => {
            Kind::RenewUrls(v1::RenewUrls { job: id("job"), signatures: hash("signatures") })
        }
        "report_storage" => Kind::ReportStorage(v1::ReportStorage {
            readings: vec![v1::StorageReading {
                account: world.account(args.required("of")).0.to_vec(),
                mib: args.number("mib", 0),
            }],
        }),
        _ => return None,
    })
}

/// Returns the volumes that `writes=` and `reads=` name.
pub(super) fn mounts(world: &World, args: &Args<'_>) -> Vec<v1::VolumeUse> {
    let mount = |(key, writable)| {
        Some(v1::VolumeUse { volume: world.named(args.get(key)?).to_vec(), writable })
    };
    [("writes", true), ("reads", false)].into_iter().filter_map(mount).collect()
}

/// Returns the fields of a volume that `see` can check.
pub(super) fn fields(world: &World, name: &str) -> BTreeMap<&'static str, String> {
    let id = VolumeId(world.named(name));
    BTreeMap::from([
        (
            "version",
            world.state.volume(id).map_or("deleted".to_owned(), |row| row.version.to_string()),
        ),
        ("users", world.state.volume_users(id).count().to_string()),
    ])
}

/// Returns a key for each account or machine that `keys=` names.
fn sealed_keys(args: &Args<'_>) -> Vec<v1::SealedKey> {
    let sealed = |name| v1::SealedKey {
        recipient: crate::common::key(name).into(),
        sender: vec![1; 32],
        ciphertext: vec![2; 80],
    };
    args.get("keys").into_iter().flat_map(|names| names.split(',')).map(sealed).collect()
}

/// Returns the owners that `encrypted_for=` names, with the keys of `keys=`.
pub(super) fn trust(world: &World, args: &Args<'_>) -> Option<v1::Trust> {
    let owners =
        args.get("encrypted_for")?.split(',').map(|name| world.account(name).0.to_vec()).collect();
    Some(v1::Trust {
        owners,
        keys: sealed_keys(args),
        discloses: args.number("discloses", 0) == 1,
        ..Default::default()
    })
}
