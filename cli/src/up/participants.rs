//! The accounts of the demo, each with its own key: an operator, a buyer, and one trainer per
//! worker.

use crate::{commands::admin, keys};
use matrixai_client::{Client, Error, Result, convert, money};
use matrixai_proto::{
    envelope::Signer,
    v1::{self, command::Kind},
};
use std::path::{Path, PathBuf};

/// The price per hour of one full core, in MAI, and, below, the factors by which the trainers'
/// prices vary.
const CORE_PRICE: f64 = 1.2;
const PRICE_SPREAD: [f64; 4] = [1.00, 1.06, 0.95, 1.02];
const FAUCET_DRAW: u128 = 100_000_000_000;
const OFFER_LIFE_MS: u64 = 24 * 3_600_000;
const RENTAL_S_MAX: u64 = 86_400;

/// The keys of all accounts in the demo.
#[derive(Debug)]
pub(super) struct Participants {
    /// The administrators, all of whom must approve a change.
    administrators: Vec<Signer>,
    pub(super) buyer: Signer,
    trainers: Vec<(PathBuf, Signer)>,
}

/// Creates any missing keys and opens any missing accounts.
pub(super) async fn prepare(home: &Path, client: &Client, workers: usize) -> Result<Participants> {
    let folder = home.join("keys");
    let administrators = administrators(home, client.tolerates())?;
    let buyer = keys::read_or_create(&folder.join("buyer.key"))?;
    let mut trainers = Vec::new();
    for number in 1..=workers {
        let path = folder.join(format!("trainer-{number}.key"));
        let signer = keys::read_or_create(&path)?;
        open_account(client, &signer).await?;
        trainers.push((path, signer));
    }
    open_account(client, &buyer).await?;
    Ok(Participants { administrators, buyer, trainers })
}

/// Returns the administrators' keys. A cluster that tolerates a dishonest coordinator needs two.
pub(super) fn administrators(home: &Path, tolerates: u32) -> Result<Vec<Signer>> {
    let names =
        ["operator.key", "second-operator.key"].into_iter().take(if tolerates > 0 { 2 } else { 1 });
    names.map(|name| keys::read_or_create(&home.join("keys").join(name))).collect()
}

/// Opens an account unless it is open already.
async fn open_account(client: &Client, signer: &Signer) -> Result<()> {
    let command = Kind::CreateAccount(v1::CreateAccount { recovery_key: Vec::new() });
    let outcomes = client.submit(signer, vec![command]).await?;
    match outcomes.first() {
        Some(outcome) if outcome.code == 0 || outcome.name == "account_exists" => Ok(()),
        Some(outcome) => Err(matrixai_client::rpc::refusal(outcome)),
        None => Err(Error::refused("the cluster's reply contains no outcome")),
    }
}

/// Copies an owner's key into a worker's directory, so that the worker can sign its enrolment.
pub(super) fn give_key(owner: &Signer, folder: &Path) -> Result<()> {
    let path = folder.join("owner.key");
    if path.exists() { Ok(()) } else { keys::write(&path, owner) }
}

impl Participants {
    /// Publishes a drilling campaign with the approval of all administrators, and returns its id.
    pub(super) async fn publish(
        &self,
        client: &Client,
        campaign: v1::PublishCampaign,
    ) -> Result<Vec<u8>> {
        let [first, second] = self.administrators.as_slice() else {
            return client
                .submit_one(&self.administrators[0], Kind::PublishCampaign(campaign))
                .await;
        };
        let (before, units) = (client.drilling(1).await?.campaigns, campaign.units);
        let proposal = admin::submit_proposal(
            client,
            first,
            v1::admin_action::Kind::PublishCampaign(campaign),
        )
        .await?;
        client.submit_one(second, Kind::Approve(v1::Approve { proposal })).await?;
        let mut after = client.drilling(1).await?.campaigns.into_iter();
        let new = after.find(|of| of.units == units && before.iter().all(|old| old.id != of.id));
        new.map(|campaign| campaign.id)
            .ok_or_else(|| Error::refused("the approved campaign is not listed"))
    }

    /// Copies the key of the trainer with this zero-based number into a worker's directory.
    pub(super) fn give_owner_key(&self, number: usize, folder: &Path) -> Result<()> {
        let (_, signer) =
            self.trainers.get(number).ok_or_else(|| Error::usage("more workers than trainers"))?;
        give_key(signer, folder)
    }

    /// Ends rentals that an earlier run on the same `--data` left on the trainers' machines,
    /// because the training job needs all of them.
    pub(super) async fn end_rentals(&self, client: &Client, machines: &[String]) -> Result<()> {
        let known = client.list_machines().await?;
        for ((_, trainer), id) in self.trainers.iter().zip(machines) {
            let rented = known
                .iter()
                .find(|machine| hex::encode(&machine.id) == *id && !machine.agreement.is_empty());
            if let Some(machine) = rented {
                // A refusal is ignored, because it means that the rental has ended meanwhile.
                let end = v1::EndAgreement { agreement: machine.agreement.clone() };
                client.submit(trainer, vec![Kind::EndAgreement(end)]).await?;
            }
        }
        Ok(())
    }

    /// Offers the machine of each of the demo's provider accounts (trainers) for rent, at slightly
    /// different prices.
    pub(super) async fn offer(
        &self,
        client: &Client,
        machines: &[String],
        limits: &[f64],
    ) -> Result<()> {
        let now_ms = client.ledger_ms().await?;
        // The offer of a rented machine is not listed as available, but reopens after the rental.
        let mut open_offers = client.list_offers(true).await?;
        open_offers.retain(|of| matches!(&*of.status, "open" | "rented") && of.expires_ms > now_ms);
        for (number, ((_, trainer), (machine, limit))) in
            self.trainers.iter().zip(machines.iter().zip(limits)).enumerate()
        {
            let machine = convert::id(machine)?;
            if open_offers.iter().any(|offer| offer.machine == machine) {
                continue;
            }
            let spread = PRICE_SPREAD.get(number % PRICE_SPREAD.len()).copied().unwrap_or(1.0);
            let price = money::parse_mai(&format!("{:.6}", CORE_PRICE * limit * spread))?;
            let offer = v1::MakeOffer {
                machine,
                price_per_hour: price.to_string(),
                duration_min_s: 1,
                duration_max_s: RENTAL_S_MAX,
                expires_ms: now_ms.saturating_add(OFFER_LIFE_MS),
                by_second: true,
                ..v1::MakeOffer::default()
            };
            client.submit_one(trainer, Kind::MakeOffer(offer)).await?;
        }
        Ok(())
    }

    /// Funds the buyer from the faucet. A refusal is ignored, because a reused cluster may have
    /// paid the daily limit already.
    pub(super) async fn fund(&self, client: &Client) -> Result<()> {
        let draw = v1::FaucetDraw { amount: FAUCET_DRAW.to_string() };
        client.submit(&self.buyer, vec![Kind::FaucetDraw(draw)]).await.map(|_| ())
    }
}
