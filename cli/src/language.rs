//! The CLI's language model commands: preparing a training job from options and files, running it locally or on a cluster, and generating text from the saved model.

pub(crate) mod cluster;
mod corpus;
mod selection;
mod estimate;
mod hyperparameters;
pub(crate) mod local;
mod interrupt;
pub(crate) mod jobfile;
mod loading;
pub(crate) mod merge;
mod metadata;
mod preparation;
mod pretrained;
mod rental;
pub(crate) mod sampling;
mod source;
pub(crate) mod generator;
mod summary;
mod work;

pub(crate) use crate::args::TrainOptions;
pub(crate) use metadata::{ModelMetadata, output_directory, metadata_file_names};
pub(crate) use preparation::{PreparedTraining, prepare};
pub(crate) use generator::generate_sample;
