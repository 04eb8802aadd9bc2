//! Explains why a plan finds too few machines, and which of them the buyer's own jobs hold.

use crate::market::{Buyer, Candidate, MarketTerms};
use matrixai_answers::{GpuSupport, PinnedModel};
use matrixai_client::{
    Error, Result,
    format::{self, count},
    market::{EarlierRentals, all_of, is_named_by},
};

/// Returns the refusal of a plan for which `all`, the machines that its terms allow, do not suffice.
pub(crate) async fn shortage(
    buyer: &Buyer,
    terms: &MarketTerms,
    model: &PinnedModel,
    all: &[Candidate],
) -> Result<Error> {
    let needed_bytes = model.memory_bytes(&model.all_layers());
    let needed = format::bytes(needed_bytes);
    // The search for `all` may have left out small machines.
    let free = if all.is_empty() { &buyer.candidates(terms, 0).await? } else { all };
    if all.is_empty() && free.iter().any(|machine| machine.ram_bytes >= needed_bytes) {
        let text = "the offers changed while the job was being planned, so try again";
        return Ok(Error::refused(text).named("no_machines"));
    }
    let (mut rented, mut earlier) = (Vec::new(), EarlierRentals::default());
    let mut unmeasured = 0;
    let mut in_house = String::new();
    if terms.uses_own_machines {
        if let Ok(own) = buyer.client.in_house_machines(&buyer.signer).await {
            if free.is_empty() && terms.listing.is_none() {
                own.require_any()?;
            }
            if let training @ 1.. = own.training() {
                let machines = count(training as u64, "machine");
                in_house = format!("; {machines} {} busy with a training", is_or_are(training));
            }
        }
    } else {
        unmeasured = buyer.count_unmeasured(terms.query.as_deref().unwrap_or_default()).await?;
        rented = buyer.client.list_machines().await?;
        rented.retain(|machine| !machine.agreement.is_empty());
        earlier = EarlierRentals::of(&buyer.client, &buyer.account).await?;
    }
    let (text, advice) = match &terms.listing {
        Some(listing) => {
            rented.retain(|machine| is_named_by(&listing.terms.hosts, machine));
            earlier.retain(|id| rented.iter().any(|host| host.id == id));
            (of_hosts(terms, &needed, free, rented.len()), "")
        }
        None => {
            let text = of_machines(terms, (&needed, model.all_layers().end), free, rented.len());
            (text, "; --here runs the model on this computer")
        }
    };
    let text = match unable_machines(buyer, terms).await? {
        unable if unable.is_empty() => text,
        unable if free.is_empty() => format!("no available machine can run this model{unable}"),
        unable => text + &unable,
    };
    let earlier = earlier.describe().map(|text| format!("; {text}")).unwrap_or_default();
    let unmeasured = match unmeasured {
        0 => String::new(),
        number => format!(
            "; {} on offer {} still being benchmarked, and can be rented afterwards",
            count(number as u64, "matching machine"),
            is_or_are(number)
        ),
    };
    let mut refusal = Error::refused(text + &unmeasured + &earlier + &in_house)
        .named("no_machines")
        .with_hint(advice);
    if !terms.uses_own_machines && terms.listing.is_none() {
        // A command that could have fallen back has done so already, so this only adds a hint.
        buyer.client.hint_at_in_house(&buyer.signer, &mut refusal).await;
    }
    Ok(refusal)
}

/// Describes the machines that the user's own conditions allow, but the model's architecture does not. The
/// text is empty if there are none.
async fn unable_machines(buyer: &Buyer, terms: &MarketTerms) -> Result<String> {
    let (needs_extended, needs_cpu) =
        (terms.needs_extended_models(), !terms.device_condition().is_empty());
    if !needs_extended && !needs_cpu {
        return Ok(String::new());
    }
    let hosts = terms.listing.as_ref().map_or("", |listing| listing.terms.hosts.as_str());
    let query = Some(all_of(&[hosts, terms.verifiers.placement().unwrap_or_default()]));
    let unrestricted = MarketTerms { query, gpu_support: GpuSupport::All, ..terms.clone() };
    let all = buyer.candidates(&unrestricted, 0).await?;
    let is_older = |of: &&Candidate| needs_extended && !of.has_extended_models;
    let has_unused_gpu = |of: &&Candidate| needs_cpu && of.has_unused_gpu(terms.gpu_support);
    let gpus = all.iter().filter(|of| has_unused_gpu(of) && !is_older(of)).count();
    Ok(of_unable(all.iter().filter(is_older).count(), gpus))
}

/// Describes the machines that are left out for their older workers, and those that are left out for their GPUs.
fn of_unable(older: usize, gpus: usize) -> String {
    let reasons = [
        (older, "an older worker does not support the model's architecture"),
        (gpus, "a GPU machine would compute this job on its CPU"),
    ];
    let sentence = |(number, reason): (usize, &str)| {
        let machines = count(number as u64, "machine");
        format!("; {machines} {} left out because {reason}", is_or_are(number))
    };
    reasons.into_iter().filter(|(number, _)| *number > 0).map(sentence).collect()
}

/// Describes the lack of a listing's hosts, of which `free` are too small and `rented` are busy.
fn of_hosts(terms: &MarketTerms, needed: &str, free: &[Candidate], rented: usize) -> String {
    let place = if terms.uses_own_machines { "of yours" } else { "on the market" };
    let query = terms.query.as_deref().unwrap_or_default();
    let busy =
        format!("{} of this listing {} rented", count(rented as u64, "host"), is_or_are(rented));
    match (free.iter().map(|host| host.ram_bytes).max(), rented) {
        (None, 0) => format!("no machine {place} is a host of this listing: {query}"),
        (None, _) => format!("{busy}, and no other is available"),
        (Some(largest), _) => format!(
            "the model needs {needed} of memory, but the largest available host of this listing has \
             {}{}",
            format::bytes(largest),
            if rented > 0 { format!(", and {busy}") } else { String::new() }
        ),
    }
}

/// Describes the lack of machines for a model of this size and number of layers.
fn of_machines(
    terms: &MarketTerms,
    (needed, layers): (&str, u32),
    free: &[Candidate],
    rented: usize,
) -> String {
    let place = if terms.uses_own_machines { "of yours" } else { "on the market" };
    let matching = if terms.query.is_some() { " that matches --where" } else { "" };
    let text = match (free.iter().map(|machine| machine.ram_bytes).max(), terms.stages) {
        (None, _) if rented > 0 => format!("no free machine{matching} can run language models"),
        (None, _) => format!("no machine {place}{matching} can run language models"),
        (_, Some(stages)) if stages > layers => {
            return format!("the model has only {}", count(layers.into(), "layer"));
        }
        (_, Some(stages)) if stages as usize > free.len() => format!(
            "{stages} stages need as many machines, but only {} {place} can run them",
            free.len()
        ),
        (Some(largest), _) => format!(
            "the model needs {needed} of memory, and does not fit on the {} {place}, of which the \
             largest has {}",
            count(free.len() as u64, "machine"),
            format::bytes(largest)
        ),
    };
    match rented {
        0 => text,
        _ => {
            format!("{text}; {} {} rented now", count(rented as u64, "machine"), is_or_are(rented))
        }
    }
}

const fn is_or_are(number: usize) -> &'static str {
    if number == 1 { "is" } else { "are" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_that_cannot_run_an_architecture_are_counted_by_reason() {
        assert_eq!(of_unable(0, 0), "");
        assert_eq!(
            of_unable(2, 1),
            "; 2 machines are left out because an older worker does not support the model's \
             architecture; 1 machine is left out because a GPU machine would compute this job on \
             its CPU"
        );
    }

    #[test]
    fn busy_absent_and_small_hosts_are_told_apart() {
        let terms = MarketTerms { query: Some("pool == \"a\"".into()), ..MarketTerms::default() };
        let small = [Candidate { ram_bytes: 1 << 20, ..Candidate::default() }];
        let text = |free, rented| of_hosts(&terms, "2 MiB", free, rented);
        assert_eq!(text(&[], 3), "3 hosts of this listing are rented, and no other is available");
        assert_eq!(
            text(&[], 0),
            "no machine on the market is a host of this listing: pool == \"a\""
        );
        assert!(text(&small, 0).starts_with("the model needs 2 MiB of memory, but the largest"));
        assert!(text(&small, 1).ends_with(", and 1 host of this listing is rented"));
    }
}
