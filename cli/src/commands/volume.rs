//! The `volume` subcommands.

use super::{CliContext, fetch};
use crate::{args::VolumeCommand, confirm, output};
use matrixai_client::{
    Result,
    format::{self, count, short_id},
    volumes::PutOptions,
};
use matrixai_proto::v1;
use matrixai_protocol::calendar::format_utc;
use serde_json::{Value, json};

pub(crate) async fn run(context: &CliContext, subcommand: VolumeCommand) -> Result<()> {
    let (client, signer) = (context.client().await?, context.signer()?);
    match subcommand {
        VolumeCommand::Create { name, encrypted, unencrypted } => {
            let encrypted = encrypted || !unencrypted && !context.default_trust.is_empty();
            let id = hex::encode(match encrypted {
                true => client.create_encrypted_volume(&signer, &name).await?,
                false => client.create_volume(&signer, &name).await?,
            });
            output::show(context.format, &json!({ "volume": id, "name": name }), || {
                let (kind, trust) =
                    if encrypted { (" with encryption", "--trust OWNERS ") } else { ("", "") };
                format!("created{kind}; mount it with {trust}--volume {name}:/data")
            });
        }
        VolumeCommand::List { name: None } => {
            show_volumes(context, &client.volumes(&signer).await?)
        }
        VolumeCommand::List { name: Some(name) } => show_contents(
            context,
            &client.volume_contents(&client.volume(&signer, &name).await?).await?,
        ),
        VolumeCommand::Put { name, source, destination, delete } => {
            let update = client
                .put_volume(
                    &signer,
                    &name,
                    &source,
                    &PutOptions { destination, deletes_others: delete },
                )
                .await?;
            let value = json!({ "name": name, "files": update.files, "bytes": update.bytes, "uploaded_bytes": update.uploaded_bytes });
            output::show(context.format, &value, || {
                let [uploaded, bytes] = [update.uploaded_bytes, update.bytes].map(format::bytes);
                format!("uploaded {uploaded}; {name} has {}, {bytes}", count(update.files, "file"))
            });
        }
        VolumeCommand::Get { name, path, to } => {
            let directory = to.unwrap_or_else(|| name.clone().into());
            return fetch::show(
                context,
                &client.get_volume(&signer, &name, &path, &directory).await?,
            );
        }
        VolumeCommand::Delete { name, yes } => {
            let volume = client.volume(&signer, &name).await?;
            if confirm::should_prompt(yes) {
                confirm::ask(&format!(
                    "The volume {name} with its {} is deleted for good.",
                    format::bytes(volume.bytes)
                ))?;
            }
            client.delete_volume(&signer, &volume).await?;
            output::show(
                context.format,
                &json!({ "volume": hex::encode(volume.id), "name": name }),
                || format!("the volume {name} is deleted"),
            );
        }
    }
    Ok(())
}

fn show_volumes(context: &CliContext, volumes: &[v1::Volume]) {
    let ids = |jobs: &[Vec<u8>]| Vec::from_iter(jobs.iter().map(hex::encode));
    let value = |of: &v1::Volume| {
        json!({
            "volume": hex::encode(&of.id), "name": of.name, "bytes": of.bytes, "version": of.version, "encrypted": of.key.is_some(),
            "updated_ms": of.updated_ms, "writers": ids(&of.writers), "readers": ids(&of.readers),
        })
    };
    output::show(context.format, &volumes.iter().map(value).collect::<Value>(), || {
        let row = |of: &v1::Volume| {
            let users = of
                .writers
                .iter()
                .map(|job| format!("{} writes", short_id(job)))
                .chain(of.readers.iter().map(|job| format!("{} reads", short_id(job))));
            vec![
                if of.key.is_some() { format!("{} (encrypted)", of.name) } else { of.name.clone() },
                short_id(&of.id),
                format::bytes(of.bytes),
                format_utc(of.updated_ms),
                Vec::from_iter(users).join(", "),
            ]
        };
        output::table(
            &["name", "id", "size", "changed (UTC)", "jobs"],
            &Vec::from_iter(volumes.iter().map(row)),
        )
    });
}

fn show_contents(context: &CliContext, contents: &v1::Checkpoint) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let files = contents.files.iter().map(|file| (text(&file.path), "file", file.bytes, None));
    let links =
        contents.links.iter().map(|link| (text(&link.path), "link", 0, Some(text(&link.target))));
    let mut entries = Vec::from_iter(
        files
            .chain(links)
            .chain(contents.directories.iter().map(|dir| (text(&dir.path), "directory", 0, None))),
    );
    entries.sort();
    let value = entries.iter().map(|(path, kind, bytes, target)| json!({ "path": path, "kind": kind, "bytes": bytes, "target": target }));
    output::show(context.format, &value.collect::<Value>(), || {
        let rows = entries.iter().map(|(path, kind, bytes, target)| {
            let detail = target.as_ref().map_or_else(
                || if *kind == "file" { format::bytes(*bytes) } else { (*kind).to_owned() },
                |target| format!("link to {target}"),
            );
            vec![output::one_line(path), output::one_line(&detail)]
        });
        output::table(&["path", "contents"], &Vec::from_iter(rows))
    });
}
