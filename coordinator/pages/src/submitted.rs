//! A job's command as its owner submitted it. The ledger has only the hash of the bundle that holds
//! the command, and reading the bundle requires the owner's signature, so only `matrixai open` can
//! show it.

mod reading;

use crate::form::Form;
use matrixai_proto::v1;
use matrixai_protocol::reruns::TOLERANCE_ONE;
use matrixai_views::WorkspaceSettings;

/// The parts of a bundle that pages show. Environment variables are left out, since they may hold
/// tokens.
#[derive(Debug, Default)]
pub(crate) struct Submitted {
    pub(crate) command: String,
    pub(crate) image: String,
    /// The settings of a workspace, or `None` for a job with a command.
    pub(crate) workspace: Option<WorkspaceSettings>,
    requirements: String,
    /// The trusted owners of an encrypted job, as the form lists them.
    trust: String,
    outputs: Vec<String>,
    has_files: bool,
    keeps_new_files: bool,
}

impl Submitted {
    fn new(bundle: v1::Bundle) -> Self {
        let workspace = WorkspaceSettings::of(&bundle);
        let container = bundle.container.unwrap_or_default();
        Self {
            workspace,
            command: shlex::try_join(bundle.argv.iter().map(String::as_str)).unwrap_or_default(),
            image: container.image.map(|image| image.name).unwrap_or_default(),
            requirements: container
                .environment
                .map(|environment| environment.requirements)
                .unwrap_or_default(),
            trust: Vec::from_iter(bundle.trusted.iter().map(|owner| {
                if owner.is_empty() { "self".to_owned() } else { hex::encode(owner) }
            }))
            .join(","),
            outputs: bundle.outputs,
            has_files: bundle.files.is_some_and(|pack| !pack.files.is_empty()),
            keeps_new_files: container.keeps_all,
        }
    }

    /// Describes which files the job's tasks save.
    pub(crate) fn saved_files(&self) -> String {
        match self.outputs.as_slice() {
            _ if self.keeps_new_files => "all that a task creates or changes".to_owned(),
            [] => "none".to_owned(),
            outputs => outputs.join(", "),
        }
    }

    /// Returns a new-job form pre-filled from this job.
    pub(crate) fn form(&self, job: &v1::Job) -> Form {
        let array = job.array.clone().unwrap_or_default();
        let unless = |value: u64, default: u64| {
            if value == default { String::new() } else { value.to_string() }
        };
        let kind = if self.has_files || self.image.is_empty() { "folder" } else { "image" };
        let terms = array.reruns.and_then(|reruns| reruns.terms).unwrap_or_default();
        let tolerance = (terms.tolerance_e15 > 0)
            .then(|| format!("{:e}", terms.tolerance_e15 as f64 / TOLERANCE_ONE as f64));
        Form::from_fields([
            ("kind", kind.to_owned()),
            ("command", self.command.clone()),
            ("image", self.image.clone()),
            ("requirements", self.requirements.clone()),
            ("keep", self.outputs.join(", ")),
            ("name", job.name.clone()),
            ("project", job.project.clone()),
            ("trust", self.trust.clone()),
            ("tasks", unless(array.tasks, 1)),
            ("cores", unless(array.cores.into(), 1)),
            ("gpus", unless(array.gpus_e2.div_ceil(100).into(), 0)),
            ("verify", unless(terms.share_e6.into(), 0)),
            ("tolerance", tolerance.unwrap_or_default()),
        ])
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::job_form::JobFormKind;

    #[test]
    fn the_form_submits_the_same_command_again() {
        let argv = ["sh", "-c", "echo 'a b' > \"$HOME\""].map(str::to_owned).to_vec();
        let outputs = vec!["out".to_owned(), "*.png".to_owned()];
        let submitted =
            Submitted::new(v1::Bundle { argv: argv.clone(), outputs, ..Default::default() });
        let array = Some(v1::Array { tasks: 3, cores: 1, ..Default::default() });
        let form =
            submitted.form(&v1::Job { name: "render".to_owned(), array, ..Default::default() });
        let (options, command) = JobFormKind::from_form(&form).arguments(&form, "").unwrap();
        assert_eq!(
            options,
            ["run", "--name=render", "--tasks=3", "--keep=out", "--keep=*.png", "--input=."]
        );
        assert_eq!(command[1..], argv);
    }
}
