//! Adds the full name of each image that releases up to 0.2.0 recorded as its task wrote it.

use super::Step;

pub(super) const STEP: Step = Step {
    name: "image names",
    migrate: |data_dir| stoa_image::edge::migrations::add_full_names(&data_dir.images()),
};
