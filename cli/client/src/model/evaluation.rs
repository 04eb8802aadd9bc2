//! Context for an MLP's accuracy: the accuracy of a trivial baseline, and the classes that the
//! model never predicts.
//!
//! The ledger records only the number of correct validation rows, so these statistics are computed
//! from the dataset and the model.

use crate::{Client, JobState, convert};
use matrixai_proto::v1;
use matrixai_protocol::spec::TrainingSpec;
use matrixai_training::{
    dataset::{Dataset, Labels},
    model,
    weights::Weights,
};
use matrixai_views::fraction;
use serde_json::{Value, json};
use std::{cmp::Reverse, time::Duration};

/// The time after which the download of the dataset and the model is abandoned.
const DOWNLOAD_WAIT: Duration = Duration::from_secs(10);

/// The evaluation of an MLP on the validation rows of its dataset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Evaluation {
    /// The ledger's accuracy is R², for which always predicting the mean scores 0.
    Regression,
    /// The model predicts one of several classes.
    Classification {
        /// The counts of each class, in the order of the model's outputs.
        classes: Vec<ClassCounts>,
        /// The class with the most training rows, which the baseline always predicts.
        largest: usize,
    },
}

/// The number of validation rows that belong to a class, are predicted as it, and are both.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClassCounts {
    /// The label of the class.
    pub name: String,
    /// The number of validation rows that belong to the class.
    pub rows: u32,
    /// The number of validation rows for which the model predicts the class.
    pub predicted: u32,
    /// The number of rows of the class that the model predicts correctly.
    pub correct: u32,
}

impl Evaluation {
    /// The field of a training job's receipt that holds the model's evaluation.
    pub const RECEIPT_FIELD: &str = "evaluation";

    /// Evaluates a model on the validation rows of its data set. Returns `None` if the data set
    /// does not fit the specification.
    pub fn of(spec: &TrainingSpec, weights: &Weights, data: &[u8]) -> Option<Self> {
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
    pub async fn fetch(client: &Client, job: &v1::Job) -> Option<Self> {
        let (client, job) = &client.open_model_job(job).await.ok()?;
        let spec = job
            .spec
            .as_ref()
            .filter(|spec| spec.language.is_none() && JobState::of(job) == JobState::Settled)?;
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

    /// Returns the model's evaluation as JSON, as it appears in a training job's receipt.
    pub fn to_json(&self) -> Value {
        let Self::Classification { classes, largest } = self else {
            return json!({ "task": "regression", "baseline": 0.0 });
        };
        let class = |of: &ClassCounts| json!({ "class": of.name, "rows": of.rows, "predicted": of.predicted, "correct": of.correct });
        json!({
            "task": "classification",
            "baseline": fraction(classes[*largest].rows, classes.iter().map(|class| class.rows).sum()),
            "baseline_class": classes[*largest].name,
            "never_predicted": self.never_predicted().collect::<Vec<_>>(),
            "classes": classes.iter().map(class).collect::<Vec<_>>(),
        })
    }

    /// Returns the classes that the model predicts for no validation row.
    pub fn never_predicted(&self) -> impl Iterator<Item = &str> {
        let classes = match self {
            Self::Classification { classes, .. } => classes.as_slice(),
            Self::Regression => &[],
        };
        classes.iter().filter(|class| class.predicted == 0).map(|class| class.name.as_str())
    }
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
        let value = useless.to_json();
        assert_eq!(
            (&value["baseline"], &value["never_predicted"]),
            (&json!(0.75), &json!(["fraud"]))
        );
        assert_eq!(
            value["classes"][1],
            json!({ "class": "honest", "rows": 3, "predicted": 4, "correct": 3 })
        );
    }
}
