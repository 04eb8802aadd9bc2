//! Context for an MLP's accuracy: the accuracy of a trivial baseline, and the classes that the
//! model never predicts.
//!
//! The ledger records only the number of correct validation rows, so these statistics are computed
//! from the dataset and the model.

use matrixai_client::{Client, convert};
use matrixai_coordinator::views::fraction;
use matrixai_proto::v1;
use matrixai_protocol::spec::TrainingSpec;
use matrixai_training::{
    dataset::{Dataset, Labels},
    model,
    weights::Weights,
};
use serde_json::{Value, json};
use std::{cmp::Reverse, time::Duration};

/// The field of a receipt that holds an evaluation.
pub(crate) const FIELD: &str = "evaluation";
/// A receipt is printed without an evaluation if the data set and the model take longer to
/// download.
const DOWNLOAD_WAIT: Duration = Duration::from_secs(10);
/// The maximum number of classes that a warning lists.
const NAMED_MAX: usize = 8;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Evaluation {
    /// The ledger's accuracy is R², for which always predicting the mean scores 0.
    Regression,
    Classification {
        classes: Vec<ClassCounts>,
        /// The class with the most training rows, which the baseline always predicts.
        largest: usize,
    },
}

/// The number of validation rows that belong to a class, are predicted as it, and are both.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ClassCounts {
    name: String,
    rows: u32,
    predicted: u32,
    correct: u32,
}

impl Evaluation {
    /// Evaluates a model on the validation rows of its data set. Returns `None` if the data set
    /// does not fit the specification.
    pub(crate) fn of(spec: &TrainingSpec, weights: &Weights, data: &[u8]) -> Option<Self> {
        let Dataset { train, validation, .. } = Dataset::parse(data, spec).ok()?;
        let (Labels::Classes(trained), Labels::Classes(truth)) =
            (train.labels(), validation.labels())
        else {
            return Some(Self::Regression);
        };
        let inputs = (0..validation.len()).flat_map(|row| validation.row(row)).copied().collect();
        let outputs = model::predict(spec, weights, inputs);
        let best = |logits: &[f32]| {
            (1..logits.len()).fold(0, |best, at| if logits[at] > logits[best] { at } else { best })
        };
        let predicted: Vec<usize> =
            outputs.chunks_exact(spec.perceptron().classes as usize).map(best).collect();
        let known =
            matrixai_tables::recipe_of(data).map(|recipe| recipe.classes).unwrap_or_default();
        let name = |class: usize| known.get(class).cloned().unwrap_or_else(|| class.to_string());
        Some(Self::of_classes(
            (0..spec.perceptron().classes as usize).map(name).collect(),
            trained,
            truth,
            &predicted,
        ))
    }

    /// Downloads the dataset and model of a settled MLP job and evaluates the model. Returns `None`
    /// for other jobs, and for a reader who may not see the data, since the rest of the receipt is
    /// public.
    pub(crate) async fn fetch(client: &Client, job: &v1::Job) -> Option<Self> {
        let spec =
            job.spec.as_ref().filter(|spec| spec.language.is_none() && job.state == "settled")?;
        let download =
            futures::future::try_join(client.download(&spec.dataset), client.download(&job.model));
        let (data, model) = tokio::time::timeout(DOWNLOAD_WAIT, download).await.ok()?.ok()?;
        let spec = convert::spec(spec).ok()?;
        Self::of(&spec, &Weights::from_bytes(&spec, &model).ok()?, &data)
    }

    fn of_classes(names: Vec<String>, trained: &[u16], truth: &[u16], predicted: &[usize]) -> Self {
        let mut training_rows = vec![0usize; names.len()];
        trained.iter().for_each(|class| training_rows[usize::from(*class)] += 1);
        let largest =
            (0..names.len()).min_by_key(|class| Reverse(training_rows[*class])).unwrap_or_default();
        let mut classes: Vec<ClassCounts> =
            names.into_iter().map(|name| ClassCounts { name, ..ClassCounts::default() }).collect();
        for (truth, predicted) in truth.iter().map(|class| usize::from(*class)).zip(predicted) {
            classes[truth].rows += 1;
            classes[*predicted].predicted += 1;
            classes[truth].correct += u32::from(truth == *predicted);
        }
        Self::Classification { classes, largest }
    }

    pub(crate) fn value(&self) -> Value {
        let Self::Classification { classes, largest } = self else {
            return json!({ "task": "regression", "baseline": 0.0 });
        };
        let class = |of: &ClassCounts| json!({ "class": of.name, "rows": of.rows, "predicted": of.predicted, "correct": of.correct });
        json!({
            "task": "classification",
            "baseline": fraction(classes[*largest].rows, classes.iter().map(|class| class.rows).sum()),
            "baseline_class": classes[*largest].name,
            "never_predicted": never_predicted(classes).collect::<Vec<_>>(),
            "classes": classes.iter().map(class).collect::<Vec<_>>(),
        })
    }

    /// Renders the evaluation as newline-terminated lines for the receipt.
    pub(crate) fn text(&self) -> String {
        let Self::Classification { classes, largest } = self else {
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
        let never: Vec<String> = never_predicted(classes).map(|name| format!("{name:?}")).collect();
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
}

fn never_predicted(classes: &[ClassCounts]) -> impl Iterator<Item = &str> {
    classes.iter().filter(|class| class.predicted == 0).map(|class| class.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluation(predicted: &[usize]) -> Evaluation {
        Evaluation::of_classes(
            vec!["fraud".into(), "honest".into()],
            &[1, 1, 0],
            &[1, 1, 1, 0],
            predicted,
        )
    }

    #[test]
    fn a_model_that_always_predicts_one_class_is_exposed() {
        let useless = evaluation(&[1, 1, 1, 1]);
        let wanted = "Baseline  75.0 % by always predicting the largest class, \
                      \"honest\"\nWarning   The model is no better than this baseline.\nWarning   \
                      On the validation rows, the model never predicts \"fraud\".\n";
        assert_eq!(useless.text(), wanted);
        let value = useless.value();
        assert_eq!(
            (&value["baseline"], &value["never_predicted"]),
            (&json!(0.75), &json!(["fraud"]))
        );
        assert_eq!(
            value["classes"][1],
            json!({ "class": "honest", "rows": 3, "predicted": 4, "correct": 3 })
        );
    }

    #[test]
    fn a_better_model_gets_no_warning() {
        assert!(!evaluation(&[1, 1, 1, 0]).text().contains("Warning"));
    }
}
