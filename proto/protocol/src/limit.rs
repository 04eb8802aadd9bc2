//! Range checks and errors for the parameters of a training job.

/// The reason why a training job's specification is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("{name} is {value}, must be {min} to {max}")]
    Range { name: &'static str, value: u64, min: u64, max: u64 },
    #[error("the model has {layers} hidden layers, but at most {most} are allowed")]
    Layers { layers: usize, most: usize },
    /// The parameters are each in range but are inconsistent with one another.
    #[error("{0}")]
    Misfit(&'static str),
}

pub(crate) fn check(
    name: &'static str,
    value: impl Into<u64>,
    min: u64,
    max: impl Into<u64>,
) -> Result<(), SpecError> {
    let (value, max) = (value.into(), max.into());
    if (min..=max).contains(&value) {
        Ok(())
    } else {
        Err(SpecError::Range { name, value, min, max })
    }
}

pub(crate) const fn require(condition: bool, message: &'static str) -> Result<(), SpecError> {
    if condition { Ok(()) } else { Err(SpecError::Misfit(message)) }
}
