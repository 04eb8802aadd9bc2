//! Detects work on a workspace's GPUs, which keeps the workspace from being idle. The worker asks
//! the driver itself, because the container may lack the tool, and its CPU time would count.

use std::{path::Path, process::Stdio, time::Duration};
use tokio::{
    process::Command,
    time::{sleep, timeout},
};

const TOOL: &str = "nvidia-smi";
/// The interval between two samples of the GPUs' utilisation, and the time limit of one.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const TOOL_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns when a sample shows work on one of these GPUs, which are numbered as `nvidia-smi` does.
pub(super) async fn wait_for_work(gpus: &[u32]) {
    loop {
        sleep(SAMPLE_INTERVAL).await;
        if has_work(Path::new(TOOL), gpus).await {
            return;
        }
    }
}

/// Whether a kernel has run on one of the GPUs in the driver's last sampling period. A tool that is
/// missing or fails reports no work.
async fn has_work(tool: &Path, gpus: &[u32]) -> bool {
    let mut command = Command::new(tool);
    command.args(["--query-gpu=index,utilization.gpu", "--format=csv,noheader,nounits"]);
    let output = timeout(TOOL_TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output());
    let Ok(Ok(output)) = output.await else { return false };
    let parse = |line: &str| {
        let (index, percent) = line.split_once(',')?;
        Some((index.trim().parse::<u32>().ok()?, percent.trim().parse::<u32>().ok()?))
    };
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(parse)
        .any(|(index, percent)| percent > 0 && gpus.contains(&index))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::PermissionsExt as _};

    #[tokio::test]
    async fn only_work_on_the_tasks_own_gpus_counts() {
        let dir = tempfile::tempdir().unwrap();
        let mock = dir.path().join(TOOL);
        assert!(!has_work(&mock, &[1]).await, "the tool is missing");
        fs::write(&mock, "#!/bin/sh\nprintf '0, 0\\n1, 37\\n2, [N/A]\\n'\n").unwrap();
        fs::set_permissions(&mock, fs::Permissions::from_mode(0o755)).unwrap();
        assert!(has_work(&mock, &[0, 1]).await);
        assert!(!has_work(&mock, &[0, 2]).await);
    }
}
