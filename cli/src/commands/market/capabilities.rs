//! The kinds of work that a machine runs for its renter.

use matrixai_client::array::RENTERS;
use matrixai_proto::v1;

/// The kinds of work that renters may run on a machine. Every machine runs training jobs; the rest
/// depends on the owner's settings and on the worker's self-tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::commands) struct Capabilities {
    pub(in crate::commands) containers: bool,
    /// Whether a renter's programs may run directly on the host, outside containers.
    pub(in crate::commands) programs: bool,
    /// Whether a renter's containers have internet access.
    internet: bool,
    /// Whether the worker's version answers requests to language models.
    inference: bool,
    /// Whether the worker runs WASI modules, which need neither containers nor plain programs.
    wasm: bool,
}

impl Capabilities {
    pub(in crate::commands) fn of(machine: &v1::Machine) -> Self {
        let features = machine.features.as_ref();
        let containers = features.is_some_and(|features| features.containers == RENTERS);
        let internet = containers && features.is_some_and(|features| features.internet == RENTERS);
        let inference = features.is_some_and(|features| features.inference);
        let wasm = features.is_some_and(|features| features.verified_programs);
        Self { containers, programs: machine.programs == RENTERS, internet, inference, wasm }
    }

    pub(super) const fn runs_programs(self) -> bool {
        self.containers || self.programs
    }

    /// Returns the names of the kinds of work that the machine runs, for tables and JSON.
    pub(super) fn names(self) -> Vec<&'static str> {
        let all = [
            (self.containers, "containers"),
            (self.internet, "internet"),
            (self.programs, "programs"),
            (true, "trainings"),
            (self.inference, "inference"),
            (self.wasm, "wasm"),
        ];
        all.into_iter().filter_map(|(has, name)| has.then_some(name)).collect()
    }

    /// Describes the kinds of work that the machine runs, in a sentence for its owner.
    pub(super) fn sentence(self) -> String {
        let containers = if self.internet {
            "containers with internet access"
        } else {
            "containers without internet access"
        };
        let jobs = if self.inference { "training or inference jobs" } else { "training jobs" };
        match (self.containers, self.programs) {
            (true, true) => {
                format!("Renters can run {containers}, plain programs and {jobs} on it.")
            }
            (true, false) => {
                format!("Renters can run {containers} and {jobs} on it, but no plain programs.")
            }
            (false, true) => {
                format!("Renters can run plain programs and {jobs} on it, but no containers.")
            }
            (false, false) if self.wasm => format!(
                "Renters can run WASI modules and {jobs} on it, but no containers and no plain \
                 programs."
            ),
            (false, false) => {
                format!("Renters can run only {jobs} on it: no containers and no plain programs.")
            }
        }
    }
}

/// Extends an order's query to require machines that run renters' programs or containers; `None` if
/// the query already mentions either.
pub(in crate::commands) fn usable_machine_query(
    query: &str,
    knows_containers: bool,
) -> Option<String> {
    let unquoted = query.split('"').step_by(2);
    let mut words = unquoted
        .flat_map(|text| text.split(|letter: char| !letter.is_alphanumeric() && letter != '_'));
    if words.any(|word| matches!(word, "programs" | "containers")) {
        return None;
    }
    let or_containers =
        if knows_containers { format!(" || containers == \"{RENTERS}\"") } else { String::new() };
    let condition = format!("programs == \"{RENTERS}\"{or_containers}");
    Some(if query.trim().is_empty() { condition } else { format!("({query}) && ({condition})") })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn only_what_renters_may_use_counts() {
        let of = |programs: &str, containers: &str| {
            let features = v1::Features {
                containers: containers.to_owned(),
                internet: RENTERS.to_owned(),
                ..Default::default()
            };
            Capabilities::of(&v1::Machine {
                programs: programs.to_owned(),
                features: Some(features),
                ..Default::default()
            })
        };
        assert_eq!(of("none", RENTERS).names(), ["containers", "internet", "trainings"]);
        assert_eq!(of(RENTERS, "owner").names(), ["programs", "trainings"]);
        assert!(
            !of("owner", "owner").runs_programs()
                && of("owner", "owner").sentence().contains("only training jobs")
        );
    }

    #[test]
    fn inference_is_listed_if_the_worker_supports_it() {
        let features = Some(v1::Features { inference: true, ..Default::default() });
        let capabilities = Capabilities::of(&v1::Machine { features, ..Default::default() });
        assert_eq!(capabilities.names(), ["trainings", "inference"]);
        assert!(capabilities.sentence().contains("only training or inference jobs"));
    }

    #[test]
    fn wasi_modules_are_listed_if_the_worker_runs_them() {
        let features = Some(v1::Features { verified_programs: true, ..Default::default() });
        let capabilities = Capabilities::of(&v1::Machine { features, ..Default::default() });
        assert_eq!(capabilities.names(), ["trainings", "wasm"]);
        assert!(capabilities.sentence().contains("WASI modules and training jobs"));
    }

    #[test]
    fn an_order_asks_for_a_usable_machine_unless_its_query_decides() {
        let either = "programs == \"renters\" || containers == \"renters\"";
        assert_eq!(usable_machine_query("", true).unwrap(), either);
        assert_eq!(
            usable_machine_query("cores > 1 || gpus > 0", true).unwrap(),
            format!("(cores > 1 || gpus > 0) && ({either})")
        );
        assert_eq!(usable_machine_query("", false).unwrap(), "programs == \"renters\"");
        assert!(usable_machine_query("region == \"programs\"", true).is_some());
        assert_eq!(
            [
                usable_machine_query("programs==\"none\"", true),
                usable_machine_query("cores > 1 && containers != \"none\"", true)
            ],
            [None, None]
        );
    }
}
