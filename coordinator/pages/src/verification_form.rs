//! The fields of the new-job form that say how a job is verified.

use crate::{
    components::{note, stack},
    form::Form,
    html::Html,
    problem::{PageError, Result},
    units,
    widgets::{current_value, input, select},
};
use matrixai_protocol::{
    reruns::{SHARE_E6_DEFAULT, SHARE_E6_MIN},
    spec::E6,
};
use std::{collections::BTreeSet, str::FromStr};

/// Renders the choice of the share of tasks to rerun. The field `verify` has it in millionths.
pub(crate) fn share_field(values: &Form, is_wasm: bool) -> Html {
    let mut shares = BTreeSet::from([SHARE_E6_DEFAULT, E6 / 5, E6]);
    shares.extend(values.number::<u32>("verify"));
    let option = |share: u32| match share {
        E6 => (share.to_string(), "Rerun every task".to_owned()),
        _ => {
            (share.to_string(), format!("Rerun at least {} of the tasks", units::percent_e6(share)))
        }
    };
    let default = if is_wasm { "Only on rented machines" } else { "None" };
    let mut options = vec![(String::new(), default.to_owned())];
    options.extend(shares.into_iter().map(option));
    stack([
        select("Verification", current_value(values, "verify"), &options),
        note(
            &"A verified job rents three machines, which rerun each other's tasks. It must give the \
              same results in every run, has no internet access, and shows its results at the end.",
        ),
    ])
}

/// Renders the input for the query that a job's verifiers must match.
pub(crate) fn verifiers_field(query: &str) -> Html {
    input(
        "Verifiers, which read your data: a query such as pool == \"lab\", or true for any machine",
        ("verifiers", query),
        "class=\"id\"",
    )
}

/// Renders the input for the owners that an encrypted job trusts.
pub(crate) fn trust_field(value: (&str, &str)) -> Html {
    input(
        "Trusted owners, to encrypt the job (self, or full account ids)",
        value,
        "spellcheck=\"false\"",
    )
}

/// Reads the owners of [`trust_field`].
pub(crate) fn trusted_owners(form: &Form) -> Vec<String> {
    form.text("trust")
        .split([',', ' '])
        .filter(|owner| !owner.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Renders the input for the tolerance of the comparison.
pub(crate) fn tolerance_field(values: &Form) -> Html {
    input(
        "Tolerance for decimal numbers in verified results, such as 1e-6",
        current_value(values, "tolerance"),
        "placeholder=\"0\"",
    )
}

/// Reads the share of tasks to rerun, from 0.01 to 1, and the tolerance.
///
/// # Errors
/// Fails if either is out of range, or if another field contradicts them.
pub(crate) fn terms(form: &Form) -> Result<(Option<f64>, Option<f64>)> {
    let is_share = |share_e6: &u32| (SHARE_E6_MIN..=E6).contains(share_e6);
    let share_e6 = optional(form, "verify", is_share, "Choose how many tasks are rerun.")?;
    let range = "The tolerance must be a number from 0 to below 1, such as 1e-6.";
    let tolerance = optional(form, "tolerance", |of: &f64| (0.0..1.0).contains(of), range)?;
    match share_e6 {
        None if tolerance.is_some() => Err(PageError::bad_request(
            "A tolerance applies only to a verified job. Choose a verification, or clear the tolerance.",
        )),
        Some(_) if !form.text("requirements").is_empty() => Err(PageError::bad_request(
            "A verified job has no internet access, so it cannot install packages. Use an image \
             that has them.",
        )),
        _ => Ok((share_e6.map(|share| f64::from(share) / f64::from(E6)), tolerance)),
    }
}

/// Reads the seed of a job in the virtual machine.
///
/// # Errors
/// Fails if the seed is not a 64-bit number.
pub(crate) fn seed(form: &Form) -> Result<Option<u64>> {
    optional(form, "seed", |_| true, "The seed must be a whole number from 0 to 2⁶⁴ − 1.")
}

fn optional<T: FromStr>(
    form: &Form,
    name: &str,
    is_valid: impl Fn(&T) -> bool,
    message: &str,
) -> Result<Option<T>> {
    let value =
        || form.number(name).filter(is_valid).ok_or_else(|| PageError::bad_request(message));
    (!form.text(name).is_empty()).then(value).transpose()
}
