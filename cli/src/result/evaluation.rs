//! Renders the evaluation of an MLP, with warnings about a model that has learnt little.

use matrixai_client::model::{ClassCounts, Evaluation};
use matrixai_views::fraction;

/// The maximum number of class labels that a warning about the model lists.
const NAMED_MAX: usize = 8;

/// Renders the model's evaluation as newline-terminated lines for a training job's receipt.
pub(super) fn text(evaluation: &Evaluation) -> String {
    let Evaluation::Classification { classes, largest } = evaluation else {
        return "Baseline  0.0 % by always predicting the mean (a regression's accuracy is \
                    R²)\n"
            .to_owned();
    };
    let ClassCounts { name, rows, .. } = &classes[*largest];
    let baseline = 100.0 * fraction(*rows, classes.iter().map(|class| class.rows).sum());
    let mut text =
        format!("Baseline  {baseline:.1} % by always predicting the largest class, {name:?}\n");
    if classes.iter().map(|class| class.correct).sum::<u32>() <= *rows {
        text.push_str("Warning   The model is no better than this baseline.\n");
    }
    let never: Vec<String> = evaluation.never_predicted().map(|name| format!("{name:?}")).collect();
    if !never.is_empty() {
        let named = never[..never.len().min(NAMED_MAX)].join(", ");
        let more = if never.len() > NAMED_MAX {
            format!(" and {} more", never.len() - NAMED_MAX)
        } else {
            String::new()
        };
        text.push_str(&format!(
            "Warning   On the validation rows, the model never predicts {named}{more}.\n"
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the evaluation of one fraudulent and three honest rows from the numbers of predicted
    /// and of correct rows of each class.
    fn evaluation(fraud: (u32, u32), honest: (u32, u32)) -> Evaluation {
        let class = |name: &str, rows, (predicted, correct)| ClassCounts {
            name: name.to_owned(),
            rows,
            predicted,
            correct,
        };
        Evaluation::Classification {
            classes: vec![class("fraud", 1, fraud), class("honest", 3, honest)],
            largest: 1,
        }
    }

    #[test]
    fn a_model_that_always_predicts_one_class_gets_warnings() {
        let wanted = "Baseline  75.0 % by always predicting the largest class, \
                      \"honest\"\nWarning   The model is no better than this baseline.\nWarning   \
                      On the validation rows, the model never predicts \"fraud\".\n";
        assert_eq!(text(&evaluation((0, 0), (4, 3))), wanted);
    }

    #[test]
    fn a_better_model_gets_no_warning() {
        assert!(!text(&evaluation((1, 1), (3, 3))).contains("Warning"));
    }
}
