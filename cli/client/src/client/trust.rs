//! The voters that the client has verified, which it saves so that a coordinator cannot later pass off an
//! older set of voters or another cluster.
//!
//! Only clusters that have tolerated a dishonest coordinator are saved. The first contact with one is trusted.

use crate::{Error, Result};
use matrixai_files::{PRIVATE, Survives};
use matrixai_proto::{v1::Lineage, voters::Trust};
use matrixai_protocol::{Hash, ids::cluster_id, sha256};
use matrixai_transport::is_loopback;
use prost::Message as _;
use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The verified lineage of one cluster, and the files that keep it.
#[derive(Debug, Default)]
pub(super) struct TrustStore {
    trust: Mutex<Trust>,
    /// The directory that holds one lineage for each cluster id.
    directory: Option<PathBuf>,
    /// The file with the lineage that was last found at these addresses. Local test clusters reuse each
    /// other's ports, so loopback addresses have none.
    pin: Option<PathBuf>,
}

impl TrustStore {
    pub(super) fn new(addresses: &[String], directory: Option<PathBuf>) -> Self {
        let is_local = |address: &String| {
            address.starts_with("localhost:")
                || address.parse().is_ok_and(|at: SocketAddr| is_loopback(at.ip()))
        };
        let mut sorted = addresses.to_vec();
        sorted.sort_unstable();
        let name = format!("at-{}", hex::encode(sha256(&[sorted.join(",").as_bytes()])));
        let pin =
            directory.as_ref().filter(|_| !addresses.iter().all(is_local)).map(|of| of.join(name));
        Self { trust: Mutex::default(), directory, pin }
    }

    /// Returns the cluster that these addresses belonged to before, and the file that says so.
    pub(super) fn pinned(&self) -> Option<(Hash, &Path)> {
        let file = self.pin.as_deref()?;
        Some((cluster_id(&read(file)?.genesis), file))
    }

    pub(super) fn current(&self) -> MutexGuard<'_, Trust> {
        self.trust.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adopts a coordinator's lineage if it continues the saved one. A coordinator that sends none, or an
    /// older one, changes nothing.
    ///
    /// # Errors
    /// Fails with the name `unproven` if the lineage is forged, and otherwise if it cannot be saved.
    pub(super) fn follow(&self, cluster: &Hash, lineage: Option<Lineage>) -> Result<()> {
        let (mut trust, own) =
            (self.current(), self.directory.as_ref().map(|of| of.join(hex::encode(cluster))));
        for lineage in own.as_deref().and_then(read).into_iter().chain(lineage) {
            trust.follow(cluster, lineage).map_err(|reason| {
                let hint = own.iter().map(|file| {
                    format!(
                        ": if the operators confirm that they have restored a backup, delete {}",
                        file.display()
                    )
                });
                Error::refused(format!("a coordinator's list of voters is not proven: {reason}"))
                    .with_hint(hint.collect::<String>())
                    .named("unproven")
            })?;
        }
        let files = own.iter().chain(&self.pin).filter(|_| trust.is_worth_keeping());
        for file in files.filter(|file| read(file).as_ref() != Some(trust.lineage())) {
            write(file, trust.lineage()).map_err(|error| {
                Error::local(&format!("save the voters in {}", file.display()), error)
            })?;
        }
        Ok(())
    }
}

fn read(file: &Path) -> Option<Lineage> {
    matrixai_proto::bounded::decode(&fs::read(file).ok()?).ok()
}

fn write(file: &Path, lineage: &Lineage) -> io::Result<()> {
    let directory = file.parent().unwrap_or(file);
    fs::create_dir_all(directory)?;
    matrixai_files::replace(file, &lineage.encode_to_vec(), PRIVATE, Survives::PowerLoss)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use matrixai_proto::{envelope::Signer, v1, voters};

    /// Returns the lineages of a cluster of four before and after this many voters have signed that it
    /// tolerates a dishonest one.
    fn raised_by(signers: usize) -> (Hash, [Lineage; 2]) {
        let mut nodes: Vec<Signer> =
            (1..=4).map(|seed| Signer::from_seed([seed; 32]).unwrap()).collect();
        nodes.sort_by_key(Signer::public_key);
        let node =
            |of: &Signer| v1::GenesisNode { key: of.public_key().to_vec(), ..Default::default() };
        let genesis = v1::Genesis { nodes: nodes.iter().map(node).collect(), ..Default::default() }
            .encode_to_vec();
        let cluster = cluster_id(&genesis);
        let hash =
            voters::Voters::new(nodes.iter().map(Signer::public_key), 1).handover_hash(&cluster, 1);
        let sign = |(place, by): (u32, &Signer)| v1::CoordinatorSignature {
            place,
            signature: by.sign_raw(&hash).to_vec(),
        };
        let signatures = (0..).zip(&nodes[..signers]).map(sign).collect();
        let handover = v1::Handover { signatures, tolerates: 1, ..Default::default() };
        (
            cluster,
            [vec![], vec![handover]]
                .map(|handovers| Lineage { genesis: genesis.clone(), handovers }),
        )
    }

    #[test]
    fn a_later_run_refuses_a_downgrade_and_remembers_the_cluster_of_its_addresses() {
        let (directory, (cluster, [before, after])) = (tempfile::tempdir().unwrap(), raised_by(3));
        let open = |address: &str| {
            TrustStore::new(&[address.to_owned()], Some(directory.path().to_owned()))
        };
        let first = open("a.example:7600");
        first.follow(&cluster, Some(before.clone())).unwrap();
        assert!(first.current().distrusted().is_none() && first.pinned().is_none());
        first.follow(&cluster, Some(after)).unwrap();
        assert_eq!(open("a.example:7600").pinned().unwrap().0, cluster);

        for claimed in [Some(before), None] {
            let later = open("127.0.0.1:7600");
            later.follow(&cluster, claimed).unwrap();
            assert_eq!(later.current().distrusted().unwrap().tolerates, 1);
            assert!(later.pinned().is_none());
        }
    }

    #[test]
    fn a_handover_without_a_majority_or_for_another_cluster_is_refused() {
        let (cluster, [before, after]) = raised_by(2);
        assert_eq!(
            TrustStore::default().follow(&cluster, Some(after)).unwrap_err().name(),
            "unproven"
        );
        assert_eq!(
            TrustStore::default().follow(&[0; 32], Some(before)).unwrap_err().name(),
            "unproven"
        );
    }
}
