//! Waits until restarted coordinators have replayed their logs. Until then they report an old
//! ledger time, so commands that are signed with it expire.

use super::progress::Progress;
use matrixai_client::{Error, ErrorKind, Result, rpc};
use matrixai_proto::v1::{self, cluster_client::ClusterClient};
use matrixai_transport::Dialer;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest time for which a coordinator may apply no entry. The whole wait has no limit,
/// because it depends on the length of the log.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns once every coordinator knows the leader and has applied the committed log.
pub(super) async fn wait_for_coordinators(addresses: &[String], progress: &Progress) -> Result<()> {
    progress.step("waiting until the coordinators have replayed their logs");
    for address in addresses {
        let mut cluster = ClusterClient::new(rpc::channel(&Dialer::default(), address)?);
        let status = async || {
            cluster.get_status(v1::GetStatusRequest {}).await.ok().map(tonic::Response::into_inner)
        };
        if !catches_up(status, STALL_TIMEOUT).await {
            let text = format!(
                "the coordinator at {address} has made no progress for {} s",
                STALL_TIMEOUT.as_secs()
            );
            return Err(Error::new(ErrorKind::Unreachable, text)
                .with_hint(": see log.txt in the coordinators' directories"));
        }
    }
    Ok(())
}

/// Polls a coordinator until it is up to date. Returns false if it stalls instead.
async fn catches_up(
    mut status: impl AsyncFnMut() -> Option<v1::GetStatusReply>,
    stall_timeout: Duration,
) -> bool {
    let (mut applied, mut progressed) = (0, Instant::now());
    loop {
        match timeout(stall_timeout, status()).await.ok().flatten() {
            Some(status) if !status.behind => return true,
            Some(status) if status.applied > applied => {
                (applied, progressed) = (status.applied, Instant::now());
            }
            _ if progressed.elapsed() >= stall_timeout => return false,
            _ => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Polls a coordinator that is behind with these applied indices, and then up to date. A single
    /// poll without progress counts as a stall.
    async fn check(applied: &[u64]) -> bool {
        let mut applied = applied.iter();
        let status = async || {
            let next = applied.next().copied();
            let (behind, applied) = (next.is_some(), next.unwrap_or(0));
            Some(v1::GetStatusReply { behind, applied, ..Default::default() })
        };
        catches_up(status, Duration::ZERO).await
    }

    #[tokio::test]
    async fn the_wait_lasts_as_long_as_the_replay_makes_progress() {
        assert!(check(&[1, 2, 3]).await);
        assert!(!check(&[1, 2, 2]).await);
    }
}
