//! Describes a workspace in the terminal: its last save, its end, and the commands that its owner
//! needs next.

use super::{saves, ssh::expiry::remaining_time};
use matrixai_client::{
    Client,
    duration::format_approx,
    format::{bytes, short_id},
};
use matrixai_proto::v1;
use matrixai_views::{Workspace, WorkspaceSettings};

/// Returns the lines that describe a workspace, or `None` for any other job. The job must come from
/// [`Client::with_bundle_fields`], which tells a workspace from `run -it`.
pub(super) async fn describe(client: &Client, job: &v1::Job) -> Option<String> {
    let workspace = Workspace::of(job)?;
    // Only the owner and invited accounts can read the bundle.
    let bundle = client.fetch_bundle(job.array.as_ref()?).await.ok();
    let settings = bundle.as_ref().and_then(WorkspaceSettings::of);
    let mut lines = Vec::from_iter(workspace.end_text());
    if workspace.end().is_none() {
        if let Ok(Some((rental, left_s))) = remaining_time(client, job).await {
            lines.push(format!(
                "The workspace ends with its rental in {}. `matrixai order renew {} --for 1h` \
                 extends it.",
                format_approx(left_s),
                short_id(&rental)
            ));
        }
        lines.extend(settings.as_ref().filter(|of| of.idle_s > 0).map(|of| {
            format!("The workspace ends if it is idle for {}.", format_approx(of.idle_s.into()))
        }));
    }
    lines.push(workspace.save_text(bytes));
    lines.extend(matrixai_views::unsaved_volumes_text(job));
    if saves::is_saved_periodically(job) {
        lines.extend(saves::failure_warning(client, &job.id).await);
    }
    let commands = workspace.commands(settings.as_ref());
    let width = commands.iter().map(|(purpose, _)| purpose.len() + 1).max().unwrap_or(0);
    for (purpose, command) in commands {
        lines.push(format!("  {:width$}  {command}", format!("{purpose}:")));
    }
    Some(lines.join("\n"))
}
