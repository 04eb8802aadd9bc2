//! The kinds of work that a machine can run for an account. Every page that leads to a payment asks
//! here, so that nobody rents a machine that cannot run the job.

use crate::{
    form::Form,
    job_form::JobFormKind,
    problem::{PageError, Result},
};
use matrixai_proto::v1;

/// The market query condition that selects machines that run renters' containers.
pub(crate) const CONTAINERS: &str = "containers == \"renters\"";
/// The query condition for a machine that runs renters' programs directly on its host system.
pub(crate) const PROGRAMS: &str = "programs == \"renters\"";
/// The query condition for a machine that can run any program or container for a renter.
pub(crate) const RENTABLE: &str = "programs == \"renters\" || containers == \"renters\"";

/// The capabilities that a buyer may require, each with the value of the form field `runs`, its
/// label, and its condition in a query.
pub(crate) const REQUIREMENTS: [(&str, &str, &str); 3] = [
    ("containers", "containers", CONTAINERS),
    (
        "internet",
        "containers with internet",
        "containers == \"renters\" && internet == \"renters\"",
    ),
    ("programs", "plain programs", PROGRAMS),
];

/// Returns the query condition for a value of the form field `runs`.
pub(crate) fn condition(runs: &str) -> Option<&'static str> {
    REQUIREMENTS.iter().find(|(name, ..)| *name == runs).map(|(.., condition)| *condition)
}

/// Returns the query condition for the form field `pool`, unless that is empty.
///
/// # Errors
/// Fails if the field has a character that no pool's name has, so it cannot inject query syntax.
pub(crate) fn pool_condition(form: &Form) -> Result<Option<String>> {
    let name = form.text("pool");
    if !name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-')) {
        return Err(PageError::bad_request(
            "A pool's name has only lowercase letters, digits and hyphens.",
        ));
    }
    Ok((!name.is_empty()).then(|| format!("pool == \"{name}\"")))
}

/// The capabilities that a machine's worker advertises for one account. Every machine can also
/// train.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Capabilities {
    pub(crate) containers: bool,
    /// Whether the containers that the machine runs can reach the internet.
    pub(crate) internet: bool,
    /// Whether the machine runs programs without a container.
    pub(crate) programs: bool,
    /// The number of the machine's GPUs that containers can use.
    pub(crate) container_gpus: u32,
    /// Whether the worker's version answers requests to language models.
    inference: bool,
    /// Whether the worker's version has the virtual machine.
    wasm: bool,
}

impl Capabilities {
    /// Returns the capabilities available to an account that rents the machine.
    pub(crate) fn for_renters(machine: &v1::Machine) -> Self {
        Self::new(machine, false)
    }

    /// Returns the capabilities available to the machine's owner if `is_owner` is set, and to a
    /// renter otherwise.
    pub(crate) fn new(machine: &v1::Machine, is_owner: bool) -> Self {
        let allows = |audience: &str| audience == "renters" || (is_owner && audience == "owner");
        let features = machine.features.clone().unwrap_or_default();
        let containers = allows(&features.containers);
        Self {
            containers,
            internet: containers && allows(&features.internet),
            programs: allows(&machine.programs),
            container_gpus: if containers { features.gpus } else { 0 },
            inference: features.inference,
            wasm: features.verified_programs,
        }
    }

    /// Whether a renter can run anything of their own on it; otherwise it only trains.
    pub(crate) const fn is_rentable(self) -> bool {
        self.containers || self.programs
    }

    /// Returns a short description of the kinds of work that a machine runs, for the market page.
    pub(crate) const fn summary(self) -> &'static str {
        match (self.containers, self.programs, self.inference) {
            (true, true, true) => "containers, plain programs, training and inference",
            (true, true, false) => "containers, plain programs and training",
            (true, false, true) => "containers, training and inference",
            (true, false, false) => "containers and training",
            (false, true, true) => "plain programs, training and inference, no containers",
            (false, true, false) => "plain programs and training, no containers",
            (false, false, true) if self.wasm => "training, inference and WebAssembly modules only",
            (false, false, true) => "training and inference only",
            (false, false, false) => "training only",
        }
    }

    /// The query that an order for this machine carries, so that it fails if the machine has lost a
    /// capability that its page showed.
    pub(crate) fn query(runs: &str) -> String {
        let conditions: Vec<&str> = runs.split(',').filter_map(condition).collect();
        if conditions.is_empty() { RENTABLE.to_owned() } else { conditions.join(" && ") }
    }

    /// Returns the value of the `runs` parameter that requires a machine to have all of these
    /// capabilities.
    pub(crate) fn required(self) -> String {
        let containers =
            self.containers.then_some(if self.internet { "internet" } else { "containers" });
        containers
            .into_iter()
            .chain(self.programs.then_some("programs"))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Whether the machine can run some job of this kind.
    pub(crate) const fn supports(self, kind: JobFormKind) -> bool {
        match kind {
            JobFormKind::Image => self.containers,
            JobFormKind::Folder => self.is_rentable(),
            JobFormKind::Table | JobFormKind::Language => true,
            JobFormKind::Inference => self.inference,
            JobFormKind::Wasm => self.wasm,
        }
    }

    /// Checks a completed job form against the machine that it names.
    ///
    /// # Errors
    /// Fails, with a remedy, if the machine can never run the job.
    pub(crate) fn check(self, form: &Form) -> Result<()> {
        let has = |name| !form.text(name).is_empty();
        let in_container = has("image") || has("requirements");
        let reason = match JobFormKind::from_form(form) {
            JobFormKind::Table | JobFormKind::Language => return Ok(()),
            JobFormKind::Inference if self.inference => return Ok(()),
            JobFormKind::Inference => {
                "This machine's worker is too old for inference. Choose another machine."
            }
            JobFormKind::Wasm if self.wasm => return Ok(()),
            JobFormKind::Wasm => {
                "This machine's worker is too old for WebAssembly modules. Choose another machine."
            }
            _ if !self.is_rentable() => {
                "This machine only trains models. Choose another machine for a program."
            }
            _ if in_container && !self.containers => {
                "This machine cannot run containers. Run a folder without an image and without \
                 packages, or choose another machine."
            }
            _ if !in_container && !self.programs => {
                "This machine runs programs only in containers. Name an image, such as python:3.12."
            }
            _ if has("requirements") && !self.internet => {
                "Containers on this machine have no internet access, so packages cannot be \
                 installed. Use an image that has them, or choose another machine."
            }
            _ if in_container && form.number("gpus").unwrap_or(0) > self.container_gpus => {
                "Containers on this machine cannot use that many GPUs. Ask for fewer, or choose \
                 another machine."
            }
            _ => return Ok(()),
        };
        Err(PageError::bad_request(reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(programs: &str, containers: &str, internet: &str) -> v1::Machine {
        let features = v1::Features {
            containers: containers.into(),
            internet: internet.into(),
            ..Default::default()
        };
        v1::Machine { programs: programs.into(), features: Some(features), ..Default::default() }
    }

    #[test]
    fn a_job_that_the_machine_cannot_run_is_refused_with_a_remedy() {
        let (plain, boxed) =
            (machine("renters", "none", "none"), machine("none", "renters", "owner"));
        let private = machine("owner", "owner", "owner");
        let features = Some(v1::Features { inference: true, ..Default::default() });
        let current = v1::Machine { features, ..Default::default() };
        for (machine, form, refusal) in [
            (&plain, "kind=image&image=a", Some("cannot run containers")),
            (&plain, "kind=folder&requirements=r.txt", Some("cannot run containers")),
            (&plain, "kind=folder", None),
            (&boxed, "kind=folder", Some("only in containers")),
            (&boxed, "kind=folder&image=a&requirements=r.txt", Some("no internet access")),
            (&boxed, "kind=image&image=a&gpus=1", Some("GPUs")),
            (&boxed, "kind=image&image=a&gpus=0", None),
            (&private, "kind=image&image=a", Some("only trains")),
            (&private, "kind=table", None),
            (&private, "kind=inference", Some("too old")),
            (&current, "kind=inference", None),
        ] {
            let found = Capabilities::for_renters(machine).check(&Form::parse(form)).err();
            assert_eq!(found.is_some(), refusal.is_some(), "{form}");
            assert!(
                found.zip(refusal).is_none_or(|(found, part)| found.message.contains(part)),
                "{form}"
            );
        }
        assert_eq!(
            Capabilities::new(&private, true).check(&Form::parse("kind=folder&requirements=r.txt")),
            Ok(())
        );
    }

    #[test]
    fn a_machine_for_built_in_work_lists_its_modules() {
        let features =
            v1::Features { inference: true, verified_programs: true, ..Default::default() };
        let machine = v1::Machine { features: Some(features), ..Default::default() };
        let capabilities = Capabilities::for_renters(&machine);
        assert_eq!(capabilities.summary(), "training, inference and WebAssembly modules only");
        assert_eq!(capabilities.check(&Form::parse("kind=wasm")), Ok(()));
        assert!(capabilities.check(&Form::parse("kind=folder")).is_err());
    }

    #[test]
    fn an_order_requires_what_the_page_showed() {
        let query = |machine| Capabilities::query(&Capabilities::for_renters(&machine).required());
        assert_eq!(query(machine("none", "renters", "owner")), CONTAINERS);
        assert_eq!(
            query(machine("renters", "renters", "renters")),
            "containers == \"renters\" && internet == \"renters\" && programs == \"renters\""
        );
        assert_eq!(Capabilities::query("true || x"), RENTABLE);
    }
}
