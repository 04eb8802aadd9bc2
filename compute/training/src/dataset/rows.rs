//! The rows of a dataset, each with its features and its label.

/// The labels of a set of rows.
#[derive(Clone, Debug, PartialEq)]
pub enum Labels {
    /// The class of each row.
    Classes(Vec<u16>),
    /// The standardised regression target of each row.
    Values(Vec<f32>),
}

impl Default for Labels {
    fn default() -> Self {
        Self::Classes(Vec::new())
    }
}

impl Labels {
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Classes(of) => of.len(),
            Self::Values(values) => values.len(),
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns an empty list of the same kind of labels, either classes or regression targets.
    pub(crate) fn empty_like(&self) -> Self {
        match self {
            Self::Classes(_) => Self::Classes(Vec::new()),
            Self::Values(_) => Self::Values(Vec::new()),
        }
    }

    pub(crate) fn clear(&mut self) {
        match self {
            Self::Classes(of) => of.clear(),
            Self::Values(values) => values.clear(),
        }
    }

    /// Appends the label at `index` of another list of the same kind.
    pub(crate) fn push_from(&mut self, others: &Self, index: usize) {
        match (self, others) {
            (Self::Classes(of), Self::Classes(others)) => of.push(others[index]),
            (Self::Values(values), Self::Values(others)) => values.push(others[index]),
            _ => unreachable!("a data set has one kind of label"),
        }
    }
}

/// A set of rows, such as the training or the validation set.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rows {
    features: Vec<f32>,
    labels: Labels,
    width: usize,
}

impl Rows {
    /// Creates rows from row-major features with `width` columns and one label per row. The labels
    /// are empty if the rows are to be predicted.
    pub(crate) fn new(features: Vec<f32>, labels: Labels, width: usize) -> Self {
        assert!(features.len().is_multiple_of(width), "features of whole rows");
        Self { features, labels, width }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        // An empty set of rows may have a width of zero, so avoid dividing by it.
        self.features.len() / self.width.max(1)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a row's scaled features. They are in [-1, 1], or standardised if a client prepared
    /// them from a table.
    #[must_use]
    pub fn row(&self, index: usize) -> &[f32] {
        &self.features[index * self.width..(index + 1) * self.width]
    }

    #[must_use]
    pub fn labels(&self) -> &Labels {
        &self.labels
    }

    /// Returns the features of rows `from..to` in row-major order.
    pub(crate) fn block(&self, from: usize, to: usize) -> &[f32] {
        &self.features[from * self.width..to * self.width]
    }

    pub(super) fn push(&mut self, features: &[f32], labels: &Labels, index: usize) {
        self.features.extend_from_slice(features);
        self.labels.push_from(labels, index);
    }
}
