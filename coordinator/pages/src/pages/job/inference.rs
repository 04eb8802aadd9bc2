//! The parts of an array job's page for a job that runs a language model: its checks, and the way
//! to its answers.

use crate::{
    components::{self, card, definition_list, note, paragraph, stack},
    html::{Html, Render, html},
    units, widgets,
};
use matrixai_proto::v1;
use matrixai_views::ModelJob;

/// The maximum number of machines that are listed for each verdict.
const MACHINES: usize = 50;

/// Renders the job's checks and, for its owner, the commands that collect and verify the answers.
pub(super) fn cards(job: ModelJob<'_>, is_own: bool) -> Html {
    stack([checks(job), if is_own { answers(job) } else { Html::default() }])
}

fn checks(job: ModelJob<'_>) -> Html {
    let v1::VerificationSummary { terms, checks, equal, open, unchecked, .. } = job.checks;
    let links = |ids: &[Vec<u8>]| -> Html {
        let link = |id: &Vec<u8>| html("{} ", &[&components::machine_link(id)]);
        if ids.is_empty() {
            html("none", &[])
        } else {
            ids.iter().take(MACHINES).map(link).collect()
        }
    };
    let (rejected, disputed) = (links(&job.checks.rejected), links(&job.checks.disputed));
    let rows: [(&str, &dyn Render); 7] = [
        ("Kind of job", &job.kind()),
        ("Sampled answers", checks),
        ("Found equal", equal),
        ("Being checked", open),
        ("Unchecked", unchecked),
        ("Rejected machines", &rejected),
        ("Disputed machines", &disputed),
    ];
    let sampling = match terms.unwrap_or_default().share_e6 {
        _ if job.is_serving => "The buyer's computer samples the answers.".to_owned(),
        0 => "This job's answers are not sampled.".to_owned(),
        share_e6 => format!(
            "The random beacon samples {} of the answers from other owners' machines.",
            units::percent_e6(share_e6)
        ),
    };
    let explanation = match job.is_checked_in_house() {
        true => {
            "The job runs on the organisation's own machines, which recompute a sample of each \
                 other's answers. They are not independent, so this finds only faulty hardware."
                .to_owned()
        }
        false => format!(
            "{sampling} A machine of another owner recomputes each sampled answer, which stays \
             unchecked if no such machine is available."
        ),
    };
    card("checks", "Checks", &stack([definition_list(&rows), note(&explanation)]))
}

fn answers(job: ModelJob<'_>) -> Html {
    if job.is_serving {
        let text = "A serving job sends its answers directly to the program that started it, so \
                    there are none to collect here. That program is `matrixai serve`, or a batch \
                    whose model is split into stages.";
        return card("output", "Answers", &paragraph(&components::prose(text)));
    }
    let text = "The answers are collected into the directory that was named when the batch was \
                started. These commands collect them, compute any that are missing, and check the \
                proof:";
    let content = stack([
        paragraph(&components::prose(text)),
        widgets::command("matrixai infer --out DIRECTORY"),
        widgets::command("matrixai proof verify DIRECTORY"),
    ]);
    card("output", "Answers", &content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everybody_sees_the_checks_and_the_owner_sees_the_commands() {
        let checks = v1::VerificationSummary {
            checks: 9,
            equal: 6,
            unchecked: 2,
            rejected: vec![vec![0xab; 20]],
            ..Default::default()
        };
        let page = |is_own| cards(ModelJob { is_serving: false, checks: &checks }, is_own);
        let public = page(false).into_string();
        for expected in [
            "<dt>Sampled answers</dt><dd>9</dd><dt>Found equal</dt><dd>6</dd>",
            "<dt>Unchecked</dt><dd>2</dd>",
            &format!("/machines/{}", "ab".repeat(20)),
            "<dt>Disputed machines</dt><dd>none</dd>",
        ] {
            assert!(public.contains(expected), "{public}");
        }
        assert!(!public.contains("matrixai infer"));
        assert!(page(true).into_string().contains("matrixai infer --out DIRECTORY"));
        let server = cards(ModelJob { is_serving: true, checks: &checks }, true).into_string();
        assert!(server.contains("matrixai serve") && !server.contains("DIRECTORY"), "{server}");
    }
}
