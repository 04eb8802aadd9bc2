//! The kinds of work that a machine runs for its renter.

use crate::arrayfile::RENTERS;
use matrixai_proto::v1;

/// Every machine runs trainings. Its owner's settings, and what its worker has tried successfully, decide the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::verbs) struct Capabilities {
    pub(in crate::verbs) containers: bool,
    /// Programs on the machine's own system.
    pub(in crate::verbs) programs: bool,
    /// Containers reach the internet.
    internet: bool,
}

impl Capabilities {
    pub(in crate::verbs) fn of(machine: &v1::Machine) -> Self {
        let features = machine.features.as_ref();
        let containers = features.is_some_and(|features| features.containers == RENTERS);
        let internet = containers && features.is_some_and(|features| features.internet == RENTERS);
        Self { containers, programs: machine.programs == RENTERS, internet }
    }

    pub(super) const fn runs_programs(self) -> bool {
        self.containers || self.programs
    }

    /// For tables and JSON.
    pub(super) fn names(self) -> Vec<&'static str> {
        let all = [
            (self.containers, "containers"),
            (self.internet, "internet"),
            (self.programs, "programs"),
            (true, "trainings"),
        ];
        all.into_iter().filter_map(|(has, name)| has.then_some(name)).collect()
    }

    /// For the machine's owner.
    pub(super) fn sentence(self) -> String {
        let containers =
            if self.internet { "containers with internet access" } else { "containers without internet access" };
        match (self.containers, self.programs) {
            (true, true) => format!("Renters can run {containers}, plain programs and trainings on it."),
            (true, false) => format!("Renters can run {containers} and trainings on it, but no plain programs."),
            (false, true) => "Renters can run plain programs and trainings on it, but no containers.".to_owned(),
            (false, false) => "Renters can run only trainings on it: no containers and no plain programs.".to_owned(),
        }
    }
}

/// The query of an order for machines that can run the buyer's programs, unless the buyer's own query already decides that.
pub(in crate::verbs) fn usable(query: &str, knows_containers: bool) -> Option<String> {
    let unquoted = query.split('"').step_by(2);
    let mut words = unquoted.flat_map(|text| text.split(|letter: char| !letter.is_alphanumeric() && letter != '_'));
    if words.any(|word| matches!(word, "programs" | "containers")) {
        return None;
    }
    let or_containers = if knows_containers { format!(" || containers == \"{RENTERS}\"") } else { String::new() };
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
            let features =
                v1::Features { containers: containers.to_owned(), internet: RENTERS.to_owned(), ..Default::default() };
            Capabilities::of(&v1::Machine {
                programs: programs.to_owned(),
                features: Some(features),
                ..Default::default()
            })
        };
        assert_eq!(of("none", RENTERS).names(), ["containers", "internet", "trainings"]);
        assert_eq!(of(RENTERS, "owner").names(), ["programs", "trainings"]);
        assert!(!of("owner", "owner").runs_programs() && of("owner", "owner").sentence().contains("only trainings"));
    }

    #[test]
    fn an_order_asks_for_a_usable_machine_unless_its_query_decides() {
        let either = "programs == \"renters\" || containers == \"renters\"";
        assert_eq!(usable("", true).unwrap(), either);
        assert_eq!(usable("cores > 1 || gpus > 0", true).unwrap(), format!("(cores > 1 || gpus > 0) && ({either})"));
        assert_eq!(usable("", false).unwrap(), "programs == \"renters\"");
        assert!(usable("region == \"programs\"", true).is_some());
        assert_eq!(
            [usable("programs==\"none\"", true), usable("cores > 1 && containers != \"none\"", true)],
            [None, None]
        );
    }
}
