//! The coordinators that this worker may turn to: those of its settings, and those of which one of them has told since. To each there
//! is a lazily dialled channel, and one is believed to be well at the moment.

use crate::identity::write_atomically;
use matrixai_transport::{AddressError, Callee, Dialer, Line};
use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard},
    time::Duration,
};
use tonic::transport::Channel;

/// Most of them; more are not taken in.
pub(crate) const COORDINATORS_MAX: usize = 64;

/// Those of the settings in their order, then those that are told of.
#[derive(Debug)]
pub(crate) struct Coordinators {
    dialer: Dialer,
    timeout: Duration,
    /// How many the settings name.
    named: usize,
    known: RwLock<Known>,
    /// Where their addresses are written down, for the next start.
    file: PathBuf,
}

/// The file in a worker's data folder that has them.
const FILE: &str = "coordinators";

/// The addresses that a worker with this data folder knew last.
pub(crate) fn remembered(data: &Path) -> Vec<String> {
    fs::read_to_string(data.join(FILE)).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[derive(Debug)]
struct Known {
    all: Vec<Arc<Coordinator>>,
    /// Index of the one that last welcomed us.
    preferred: usize,
}

#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(crate) address: String,
    /// For sessions, each of which dials anew and has heartbeats of its own.
    pub(crate) line: Line,
    /// For single calls: dialled when needed, and again after it broke or went silent.
    pub(crate) channel: Channel,
}

impl Coordinators {
    /// Takes the addresses; must be called inside the runtime. Nothing is dialled yet.
    pub(crate) fn new(
        addresses: &[String],
        dialer: &Dialer,
        timeout: Duration,
        data: &Path,
    ) -> Result<Self, AddressError> {
        let new = |address: &String| Coordinator::new(address, dialer, timeout).map(Arc::new);
        let all = addresses.iter().map(new).collect::<Result<Vec<_>, _>>()?;
        let known = RwLock::new(Known { all, preferred: 0 });
        // Those that were only remembered may be forgotten.
        let earlier = remembered(data);
        let named = if earlier == addresses { 0 } else { addresses.len() };
        let coordinators = Self { dialer: dialer.clone(), timeout, named, known, file: data.join(FILE) };
        // The one that the settings name may be gone. Settings that name none of the earlier ones may mean another cluster.
        if named > 0 && addresses.iter().any(|address| earlier.contains(address)) {
            coordinators.learn(&earlier);
        }
        Ok(coordinators)
    }

    fn known(&self) -> RwLockReadGuard<'_, Known> {
        self.known.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn len(&self) -> usize {
        self.known().all.len()
    }

    /// All of them, the preferred one first.
    pub(crate) fn around(&self) -> Vec<Arc<Coordinator>> {
        let known = self.known();
        let (before, from) = known.all.split_at(known.preferred.min(known.all.len()));
        from.iter().chain(before).cloned().collect()
    }

    /// One of them, whatever the number.
    pub(crate) fn at(&self, number: usize) -> Arc<Coordinator> {
        let known = self.known();
        Arc::clone(&known.all[number % known.all.len()])
    }

    pub(crate) fn prefer(&self, coordinator: &Coordinator) {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let found = known.all.iter().position(|of| of.address == coordinator.address);
        known.preferred = found.unwrap_or(known.preferred);
    }

    /// A coordinator has said where all of them are. Whoever is no longer among them is forgotten, but for those of the settings.
    pub(crate) fn learn(&self, addresses: &[String]) {
        if self.named == 0 && addresses.is_empty() {
            return;
        }
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let preferred = known.all.get(known.preferred).map(|of| of.address.clone());
        let earlier = known.all.split_off(self.named);
        for address in addresses {
            if known.all.len() >= COORDINATORS_MAX || known.all.iter().any(|of| of.address == *address) {
                continue;
            }
            let made = match earlier.iter().find(|of| of.address == *address) {
                Some(same) => Ok(Arc::clone(same)),
                None => Coordinator::new(address, &self.dialer, self.timeout).map(Arc::new),
            };
            match made {
                Ok(coordinator) => known.all.push(coordinator),
                Err(error) => tracing::debug!(address, %error, "another coordinator cannot be dialled from here"),
            }
        }
        known.preferred = known.all.iter().position(|of| Some(&of.address) == preferred.as_ref()).unwrap_or(0);
        let all: String = known.all.iter().map(|of| format!("{}\n", of.address)).collect();
        drop(known);
        // Small, and only where something has changed.
        if fs::read_to_string(&self.file).ok().as_deref() != Some(&all)
            && let Err(error) = write_atomically(&self.file, all.as_bytes(), 0o644)
        {
            tracing::warn!(%error, "the coordinators' addresses are not written down");
        }
    }
}

impl Coordinator {
    fn new(address: &str, dialer: &Dialer, timeout: Duration) -> Result<Self, AddressError> {
        let line = dialer.line(address, Callee::Host)?.tuned(|endpoint| endpoint.connect_timeout(timeout));
        let channel = line.clone().kept_alive().lazy();
        Ok(Self { address: address.to_owned(), line, channel })
    }
}

/// A pause that grows with each failure and is never the same on two machines.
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

    /// The next pause: between half of the step and the whole of it.
    pub(crate) fn next(&mut self) -> Duration {
        let step = self.min.saturating_mul(1 << self.failures.min(20)).min(self.max);
        self.failures = self.failures.saturating_add(1);
        // Without random bytes all machines step alike, which is no worse than no jitter.
        let dice: [u8; 1] = matrixai_proto::envelope::random().unwrap_or_default();
        step / 2 + (step / 2).mul_f64(f64::from(dice[0]) / 255.0)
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
            let pause = backoff.next();
            assert!(pause >= ms(longest / 2) && pause <= ms(longest), "{pause:?} of {longest}");
        }
        backoff.reset();
        assert!(backoff.next() <= ms(100));
    }

    #[tokio::test]
    async fn the_one_that_is_well_comes_first() -> Result<(), AddressError> {
        let addresses = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"].map(str::to_owned);
        let coordinators = Coordinators::new(&addresses, &Dialer::default(), Duration::from_secs(1), Path::new(""))?;
        coordinators.prefer(&coordinators.at(4));
        assert_eq!(around(&coordinators), ["127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:1"]);
        Ok(())
    }

    fn around(coordinators: &Coordinators) -> Vec<String> {
        coordinators.around().iter().map(|of| of.address.clone()).collect()
    }

    #[tokio::test]
    async fn others_are_told_of_and_forgotten() -> Result<(), Box<dyn std::error::Error>> {
        let data = tempfile::tempdir()?;
        let addresses = |ports: &[u32]| ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>();
        let new = |ports: &[u32]| {
            Coordinators::new(&addresses(ports), &Dialer::default(), Duration::from_secs(1), data.path())
        };
        let coordinators = new(&[1])?;
        // In plaintext only this machine is dialled.
        coordinators.learn(&[addresses(&[2, 1, 3]), vec!["192.0.2.1:7600".to_owned(), String::new()]].concat());
        assert_eq!(around(&coordinators), addresses(&[1, 2, 3]));
        coordinators.prefer(&coordinators.at(2));
        coordinators.learn(&addresses(&[3, 4]));
        assert_eq!(around(&coordinators), addresses(&[3, 4, 1]));
        coordinators.learn(&addresses(&(2..200).collect::<Vec<_>>()));
        assert_eq!(coordinators.len(), COORDINATORS_MAX);
        coordinators.learn(&[]);
        assert_eq!(around(&coordinators), addresses(&[1]));

        // A later life needs no settings, and forgets them as well.
        coordinators.learn(&addresses(&[5]));
        assert_eq!(remembered(data.path()), addresses(&[1, 5]));
        assert_eq!((around(&new(&[1])?), around(&new(&[7])?)), (addresses(&[1, 5]), addresses(&[7])));
        let later = new(&[1, 5])?;
        later.learn(&addresses(&[5, 6]));
        assert_eq!(around(&later), addresses(&[5, 6]));
        Ok(())
    }
}
