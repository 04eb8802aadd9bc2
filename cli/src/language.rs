//! Language models as people use them: from options and files to a training, here or on a cluster, and from its folder to text.

pub(crate) mod cluster;
mod corpus;
mod crew;
mod estimate;
mod figures;
pub(crate) mod here;
mod interrupt;
pub(crate) mod jobfile;
mod loading;
pub(crate) mod merge;
mod papers;
mod preparation;
mod pretrained;
mod rental;
pub(crate) mod sampling;
mod source;
pub(crate) mod speaker;
mod summary;
mod work;

pub(crate) use crate::args::TrainWishes;
pub(crate) use papers::{Papers, out_folder, paper_names};
pub(crate) use preparation::{Prepared, prepare};
pub(crate) use speaker::tell;
