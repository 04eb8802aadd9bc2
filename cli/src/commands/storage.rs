//! The subcommands that show and free an account's storage, and that renew a job's bucket URLs.

use super::CliContext;
use crate::{confirm, output};
use matrixai_client::{
    Client, Error, Result,
    duration::format_approx,
    format::{self, count, short_id},
    ids::IdKind,
    money::wire_mai,
};
use matrixai_proto::v1;
use matrixai_protocol::calendar::format_utc;
use serde_json::json;

/// Implements `storage list`.
pub(crate) async fn list(context: &CliContext) -> Result<()> {
    let reply = context.client().await?.storage(&context.signer()?).await?;
    let items = reply.items.iter().map(|item| {
        json!({
            "kind": item.kind, "id": hex::encode(&item.id), "name": item.name,
            "bytes": item.input_bytes + item.output_bytes,
            "input_bytes": item.input_bytes, "output_bytes": item.output_bytes,
            "expires_ms": (item.expires_ms > 0).then_some(item.expires_ms),
            "kept_because": (!item.kept_because.is_empty()).then_some(&item.kept_because),
        })
    });
    let value = json!({
        "bytes": reply.bytes, "quota_bytes": (reply.quota_bytes > 0).then_some(reply.quota_bytes),
        "price": reply.price, "overdue": reply.overdue,
        "next_price": (reply.next_price_ms > 0).then(|| json!({ "price": reply.next_price, "from_ms": reply.next_price_ms })),
        "items": Vec::from_iter(items), "item_count": reply.item_count,
    });
    output::show(context.format, &value, || {
        let rows: Vec<Vec<String>> = reply.items.iter().map(row).collect();
        let table = (!rows.is_empty())
            .then(|| output::table(&["kind", "id", "name", "size", "holds", "expires"], &rows));
        Vec::from_iter(table.into_iter().chain([summary(&reply)])).join("\n")
    });
    Ok(())
}

fn row(item: &v1::StoredItem) -> Vec<String> {
    let holds = match (item.kind.as_str(), item.input_bytes, item.output_bytes) {
        ("job", inputs, outputs) => {
            format!("{} of inputs, {} of results", format::bytes(inputs), format::bytes(outputs))
        }
        ("other", ..) => "public inputs and other uploads".to_owned(),
        _ => "files".to_owned(),
    };
    let expires = match (item.kind.as_str(), item.expires_ms) {
        _ if !item.kept_because.is_empty() => format!("deleted, but {}", item.kept_because),
        ("volume", 0) => "never".to_owned(),
        (_, 0) => "not while in use".to_owned(),
        (_, at_ms) => format!("{} UTC", format_utc(at_ms)),
    };
    vec![
        item.kind.clone(),
        short_id(&item.id),
        item.name.clone(),
        format::bytes(item.input_bytes + item.output_bytes),
        holds,
        expires,
    ]
}

fn summary(reply: &v1::GetStorageReply) -> String {
    let mut text = match reply.quota_bytes {
        0 => format!("The account stores {}, and has no quota.", format::bytes(reply.bytes)),
        quota => format!(
            "The account stores {} of its quota of {}.",
            format::bytes(reply.bytes),
            format::bytes(quota)
        ),
    };
    if reply.price != "0" {
        text += &format!(" Storage costs {} MAI per GiB and day.", wire_mai(&reply.price));
    }
    if reply.next_price_ms > 0 {
        let (from, price) = (format_utc(reply.next_price_ms), wire_mai(&reply.next_price));
        text += &format!(" From {from} UTC, storage will cost {price} MAI per GiB and day.");
    }
    if reply.overdue != "0" {
        text += &format!(
            " It owes {} MAI, and can store nothing more until it has paid.",
            wire_mai(&reply.overdue)
        );
    }
    text
}

/// Returns whether any of these jobs has not ended.
pub(super) async fn any_is_open(context: &CliContext, jobs: &[String]) -> Result<bool> {
    let client = context.client().await?;
    for job in jobs {
        let job = client.job(&context.resolve_id(IdKind::Job, job).await?).await?;
        if matrixai_client::JobState::of(&job).is_open() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Implements `job delete JOB…` for jobs that have ended.
pub(super) async fn delete_jobs(context: &CliContext, jobs: &[String], yes: bool) -> Result<()> {
    let (client, signer, mut ids) = (context.client().await?, context.signer()?, Vec::new());
    for job in jobs {
        ids.push(context.resolve_id(IdKind::Job, job).await?);
    }
    if confirm::should_prompt(yes) {
        let names = Vec::from_iter(ids.iter().map(|id| short_id(id))).join(", ");
        confirm::ask(&format!(
            "The inputs, outputs, logs and checkpoints of {} ({names}) are deleted for good.",
            count(ids.len() as u64, "job")
        ))?;
    }
    for id in &ids {
        client.delete_job(&signer, id).await.map_err(|error| error.context(short_id(id)))?;
    }
    let items = client.storage(&signer).await?.items;
    let obstacle =
        |id: &Vec<u8>| items.iter().find(|item| item.id == *id).map(|item| &item.kept_because);
    let value = json!({ "jobs": Vec::from_iter(ids.iter().map(|id| json!({ "job": hex::encode(id), "kept_because": obstacle(id) }))) });
    output::show(context.format, &value, || {
        let line = |id: &Vec<u8>| match obstacle(id) {
            Some(reason) => {
                format!("job {} is deleted, but its data stays while {reason}", short_id(id))
            }
            None => format!("job {} is deleted", short_id(id)),
        };
        Vec::from_iter(ids.iter().map(line)).join("\n")
    });
    Ok(())
}

/// Implements `job renew-urls JOB`.
pub(super) async fn renew_urls(context: &CliContext, job: &str) -> Result<()> {
    let (client, id) = (context.client().await?, context.resolve_id(IdKind::Job, job).await?);
    let job = client.job(&id).await?;
    matrixai_client::storage::refuse_deleted(&job)?;
    let lifetime_s = client.renew_urls(&context.signer()?, &job).await?;
    let lifetime_s = lifetime_s.ok_or_else(|| Error::usage("this job uses no bucket"))?;
    output::show(
        context.format,
        &json!({ "job": hex::encode(id), "lifetime_s": lifetime_s }),
        || format!("the job's bucket URLs are valid for {}", format_approx(lifetime_s.into())),
    );
    Ok(())
}

/// Keeps the bucket URLs of one of the signer's jobs valid, and gives its key to new machines, for as long as this
/// process runs.
pub(crate) fn renew_in_background(
    client: &Client,
    signer: matrixai_proto::envelope::Signer,
    id: &[u8],
) {
    let (client, id) = (client.clone(), id.to_vec());
    // Uploads are not `Send`, so they get a thread with a runtime of its own.
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map(|runtime| {
            runtime.block_on(futures::future::join(
                client.keep_urls_valid(&signer, &id),
                client.keep_granting_key(&signer, &id),
            ))
        })
    });
}
