//! The coordinators that this worker can use: the configured ones, and those learned from a
//! coordinator's member list. Each has a lazily connected channel, and the one that last responded
//! is preferred.

mod trust;

use crate::identity::write_atomically;
use matrixai_proto::membership::{MemberChannel, Membership};
use matrixai_proto::voters::Trust;
use matrixai_transport::{AddressError, DialTarget, Dialer, ServerIdentity};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard},
    time::Duration,
};

/// The maximum number of known coordinators. Further addresses are ignored.
pub(crate) const COORDINATORS_MAX: usize = 64;

/// The known coordinators: the configured ones in order, followed by the learned ones.
#[derive(Debug)]
pub(crate) struct Coordinators {
    dialer: Dialer,
    timeout: Duration,
    /// The number of coordinators that come from the configuration.
    configured_count: usize,
    known: RwLock<CoordinatorList>,
    trust: Mutex<Trust>,
    /// The claim that every call carries, for the case that the network is closed.
    pub(crate) membership: Membership,
    /// The file in which the addresses are saved for the next start.
    file: PathBuf,
}

/// The name of the file in the data directory that lists the coordinators' addresses.
const FILE: &str = "coordinators";

/// Returns the coordinator addresses last saved in this data directory.
pub(crate) fn saved_addresses(data: &Path) -> Vec<String> {
    fs::read_to_string(data.join(FILE)).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[derive(Debug)]
struct CoordinatorList {
    all: Vec<Arc<Coordinator>>,
    /// The index of the coordinator that most recently accepted this worker.
    preferred: usize,
}

#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(crate) address: String,
    /// The connection settings for sessions, each of which opens a new connection and has its own
    /// heartbeats.
    pub(crate) target: DialTarget,
    /// The channel for individual calls. It connects on demand, and reconnects after a failure or a
    /// keep-alive timeout.
    pub(crate) channel: MemberChannel,
}

impl Coordinators {
    /// Creates the list without connecting. Must be called inside the Tokio runtime.
    pub(crate) fn new(
        addresses: &[String],
        dialer: &Dialer,
        timeout: Duration,
        data: &Path,
    ) -> Result<Self, AddressError> {
        let membership = Membership::default();
        let new = |address: &String| {
            Coordinator::new(address, dialer, timeout, &membership).map(Arc::new)
        };
        let all = addresses.iter().map(new).collect::<Result<Vec<_>, _>>()?;
        let known = RwLock::new(CoordinatorList { all, preferred: 0 });
        // Addresses that come only from the saved file do not count as configured, so they may be
        // forgotten later.
        let earlier = saved_addresses(data);
        let configured_count = if earlier == addresses { 0 } else { addresses.len() };
        let coordinators = Self {
            dialer: dialer.clone(),
            timeout,
            configured_count,
            known,
            trust: Mutex::default(),
            membership,
            file: data.join(FILE),
        };
        // Add the saved addresses, since the configured coordinator may be gone. If the two lists
        // share no address, the configuration may refer to another cluster.
        if configured_count > 0 && addresses.iter().any(|address| earlier.contains(address)) {
            coordinators.learn(&earlier);
        }
        Ok(coordinators)
    }

    fn known(&self) -> RwLockReadGuard<'_, CoordinatorList> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) const fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    pub(crate) fn len(&self) -> usize {
        self.known().all.len()
    }

    /// Returns all coordinators, starting with the preferred one.
    pub(crate) fn preferred_first(&self) -> Vec<Arc<Coordinator>> {
        let known = self.known();
        let (before, from) = known.all.split_at(known.preferred.min(known.all.len()));
        from.iter().chain(before).cloned().collect()
    }

    /// Returns the coordinator at this index, modulo the number of coordinators.
    pub(crate) fn at(&self, number: usize) -> Arc<Coordinator> {
        let known = self.known();
        Arc::clone(&known.all[number % known.all.len()])
    }

    pub(crate) fn prefer(&self, coordinator: &Coordinator) {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let found = known.all.iter().position(|candidate| candidate.address == coordinator.address);
        known.preferred = found.unwrap_or(known.preferred);
    }

    /// Updates the list from a coordinator's member list. Coordinators missing from it are
    /// forgotten unless they are configured, or the list could be a lie.
    pub(crate) fn learn(&self, addresses: &[String]) {
        if self.configured_count == 0 && addresses.is_empty() {
            return;
        }
        let lasting = self.lasting_addresses();
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let preferred = known.all.get(known.preferred).map(|entry| entry.address.clone());
        let earlier = known.all.split_off(self.configured_count);
        for address in lasting.iter().chain(addresses) {
            if known.all.len() >= COORDINATORS_MAX
                || known.all.iter().any(|entry| entry.address == *address)
            {
                continue;
            }
            let created = match earlier.iter().find(|entry| entry.address == *address) {
                Some(same) => Ok(Arc::clone(same)),
                None => Coordinator::new(address, &self.dialer, self.timeout, &self.membership)
                    .map(Arc::new),
            };
            match created {
                Ok(coordinator) => known.all.push(coordinator),
                Err(error) => {
                    tracing::debug!(address, %error, "ignoring a coordinator address that this \
                        worker cannot use")
                }
            }
        }
        known.preferred = known
            .all
            .iter()
            .position(|entry| Some(&entry.address) == preferred.as_ref())
            .unwrap_or(0);
        let all: String = known.all.iter().map(|entry| format!("{}\n", entry.address)).collect();
        drop(known);
        // Blocking I/O is acceptable here, because the file is small and is written only when it
        // changes.
        if fs::read_to_string(&self.file).ok().as_deref() != Some(&all)
            && let Err(error) = write_atomically(&self.file, all.as_bytes(), 0o644)
        {
            tracing::warn!(%error, "failed to save the coordinators' addresses");
        }
    }
}

impl Coordinator {
    fn new(
        address: &str,
        dialer: &Dialer,
        timeout: Duration,
        membership: &Membership,
    ) -> Result<Self, AddressError> {
        let target = dialer
            .target(address, ServerIdentity::Host)?
            .configure(|endpoint| endpoint.connect_timeout(timeout));
        let channel = membership.channel(target.clone().with_keep_alive().lazy());
        Ok(Self { address: address.to_owned(), target, channel })
    }
}

/// Exponential backoff with random jitter, so that machines do not retry in lockstep.
#[derive(Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    pub(crate) fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, failures: 0 }
    }

    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns the next delay, which is between half of the current step and the full step.
    pub(crate) fn next(&mut self) -> Duration {
        let step = self.min.saturating_mul(1 << self.failures.min(20)).min(self.max);
        self.failures = self.failures.saturating_add(1);
        // If no random bytes are available, the backoff simply has no jitter.
        let jitter: [u8; 1] = matrixai_proto::envelope::random().unwrap_or_default();
        step / 2 + (step / 2).mul_f64(f64::from(jitter[0]) / 255.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_start_over() {
        let ms = Duration::from_millis;
        let mut backoff = Backoff::new(ms(100), ms(500));
        for longest in [100, 200, 400, 500, 500, 500] {
            let delay = backoff.next();
            assert!(delay >= ms(longest / 2) && delay <= ms(longest), "{delay:?} of {longest}");
        }
        backoff.reset();
        assert!(backoff.next() <= ms(100));
    }

    #[tokio::test]
    async fn the_preferred_coordinator_comes_first() -> Result<(), AddressError> {
        let addresses = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"].map(str::to_owned);
        let coordinators = Coordinators::new(
            &addresses,
            &Dialer::default(),
            Duration::from_secs(1),
            Path::new(""),
        )?;
        coordinators.prefer(&coordinators.at(4));
        assert_eq!(preferred_first(&coordinators), ["127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:1"]);
        Ok(())
    }

    fn preferred_first(coordinators: &Coordinators) -> Vec<String> {
        coordinators
            .preferred_first()
            .iter()
            .map(|coordinator| coordinator.address.clone())
            .collect()
    }

    #[tokio::test]
    async fn coordinators_are_learned_and_forgotten() -> Result<(), Box<dyn std::error::Error>> {
        let data = tempfile::tempdir()?;
        let addresses = |ports: &[u32]| {
            ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>()
        };
        let new = |ports: &[u32]| {
            Coordinators::new(
                &addresses(ports),
                &Dialer::default(),
                Duration::from_secs(1),
                data.path(),
            )
        };
        let coordinators = new(&[1])?;
        // Without TLS, only loopback addresses are accepted.
        coordinators.learn(
            &[addresses(&[2, 1, 3]), vec!["192.0.2.1:7600".to_owned(), String::new()]].concat(),
        );
        assert_eq!(preferred_first(&coordinators), addresses(&[1, 2, 3]));
        coordinators.prefer(&coordinators.at(2));
        coordinators.learn(&addresses(&[3, 4]));
        assert_eq!(preferred_first(&coordinators), addresses(&[3, 4, 1]));
        coordinators.learn(&addresses(&(2..200).collect::<Vec<_>>()));
        assert_eq!(coordinators.len(), COORDINATORS_MAX);
        coordinators.learn(&[]);
        assert_eq!(preferred_first(&coordinators), addresses(&[1]));

        // After a restart the saved addresses work without configuration, and can also be
        // forgotten.
        coordinators.learn(&addresses(&[5]));
        assert_eq!(saved_addresses(data.path()), addresses(&[1, 5]));
        assert_eq!(
            (preferred_first(&new(&[1])?), preferred_first(&new(&[7])?)),
            (addresses(&[1, 5]), addresses(&[7]))
        );
        let later = new(&[1, 5])?;
        later.learn(&addresses(&[5, 6]));
        assert_eq!(preferred_first(&later), addresses(&[5, 6]));
        Ok(())
    }
}
