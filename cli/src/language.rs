//! The CLI's language model commands: preparing a training job from options and files, running it
//! locally or on a cluster, and generating text from the saved model.

pub(crate) mod cluster;
mod corpus;
mod estimate;
pub(crate) mod generator;
mod hyperparameters;
mod interrupt;
pub(crate) mod jobfile;
mod loading;
pub(crate) mod local;
pub(crate) mod merge;
mod metadata;
mod preparation;
mod pretrained;
mod rental;
pub(crate) mod sampling;
mod selection;
mod source;
mod summary;
mod work;

pub(crate) use crate::args::TrainOptions;
pub(crate) use generator::generate_sample;
pub(crate) use metadata::{ModelMetadata, metadata_file_names, output_directory};
pub(crate) use preparation::{PreparedTraining, prepare};
