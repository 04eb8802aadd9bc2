//! Conversions for array jobs: their parameters, which three messages repeat field by field, and
//! their programs.

use super::{BadMessage, bytes, optional};
use crate::v1;
use matrixai_protocol::{
    array::{
        ArrayError, ArraySpec, Custody, FilesOf, InputFile, Program, ResourceVariant, Resources,
        Work,
    },
    drilling::Workload,
};

/// Implements conversions to and from `ArraySpec` for a message that has its fields.
macro_rules! impl_array_spec {
    ($message:ident) => {
        impl v1::$message {
            /// Returns the array job's parameters from this message.
            ///
            /// # Errors
            /// Returns [`BadMessage::Twice`] if a resource is listed twice.
            pub fn array_spec(&self) -> Result<ArraySpec, BadMessage> {
                let resources = resources(&self.resources)?;
                Ok(ArraySpec {
                    tasks: self.tasks,
                    form: ResourceVariant::from_wire(
                        self.cores,
                        self.gpus_e2,
                        resources,
                        self.weight,
                    ),
                    others: self
                        .others
                        .iter()
                        .map(ResourceVariant::try_from)
                        .collect::<Result<_, _>>()?,
                    per_machine: self.per_machine,
                    memory_bytes: self.memory_bytes,
                    time_limit_s: self.time_limit_s,
                    retries: self.retries,
                    stop_after_fails: self.stop_after_fails,
                    priority: self.priority,
                    grace_s: self.grace_s,
                    within_s: self.within_s,
                    crashes_max: self.crashes_max,
                    gang: self.gang,
                    pinned: self.pinned,
                })
            }

            /// Returns a message with these parameters, and defaults in all other fields.
            pub fn with_array_spec(spec: &ArraySpec) -> Self {
                let ArraySpec {
                    tasks,
                    form,
                    others,
                    per_machine,
                    memory_bytes,
                    time_limit_s,
                    retries,
                    ..
                } = spec;
                let ArraySpec {
                    stop_after_fails,
                    priority,
                    grace_s,
                    within_s,
                    crashes_max,
                    gang,
                    pinned,
                    ..
                } = spec;
                let v1::Form { cores, gpus_e2, resources, weight } = form.into();
                Self {
                    tasks: *tasks,
                    cores,
                    gpus_e2,
                    resources,
                    weight,
                    others: others.iter().map(v1::Form::from).collect(),
                    per_machine: *per_machine,
                    memory_bytes: *memory_bytes,
                    time_limit_s: *time_limit_s,
                    retries: *retries,
                    stop_after_fails: *stop_after_fails,
                    priority: *priority,
                    grace_s: *grace_s,
                    within_s: *within_s,
                    crashes_max: *crashes_max,
                    gang: *gang,
                    pinned: *pinned,
                    ..Self::default()
                }
            }

            /// The former name of [`Self::array_spec`].
            ///
            /// # Errors
            /// Returns [`BadMessage::Twice`] if a resource is listed twice.
            #[deprecated(note = "renamed to `array_spec`")]
            pub fn figures(&self) -> Result<ArraySpec, BadMessage> {
                self.array_spec()
            }

            /// The former name of [`Self::with_array_spec`].
            #[deprecated(note = "renamed to `with_array_spec`")]
            pub fn with_figures(spec: &ArraySpec) -> Self {
                Self::with_array_spec(spec)
            }
        }
    };
}

impl_array_spec!(SubmitArray);
impl_array_spec!(Array);
impl_array_spec!(ArrayTask);

/// Converts a list of custom resources to a map from name to amount.
///
/// # Errors
/// Returns [`BadMessage::Twice`] if a resource is listed twice.
pub fn resources(all: &[v1::Resource]) -> Result<Resources, BadMessage> {
    let resources: Resources = all.iter().map(|one| (one.name.clone(), one.amount)).collect();
    if resources.len() == all.len() { Ok(resources) } else { Err(BadMessage::Twice) }
}

impl TryFrom<&v1::Form> for ResourceVariant {
    type Error = BadMessage;

    fn try_from(wire: &v1::Form) -> Result<Self, BadMessage> {
        let v1::Form { cores, gpus_e2, resources, weight } = wire;
        Ok(Self::from_wire(*cores, *gpus_e2, self::resources(resources)?, *weight))
    }
}

impl From<&ResourceVariant> for v1::Form {
    fn from(form: &ResourceVariant) -> Self {
        let ResourceVariant { cores, gpus_e2, resources, weight } = form;
        Self {
            cores: *cores,
            gpus_e2: *gpus_e2,
            resources: v1::Resource::all(resources),
            weight: *weight,
        }
    }
}

/// The checkpoint directory is not part of `Program`; see `v1::Program::checkpoint`.
impl TryFrom<v1::Program> for Program {
    type Error = BadMessage;

    fn try_from(wire: v1::Program) -> Result<Self, BadMessage> {
        let v1::Program {
            argv,
            env,
            inputs,
            lines,
            drill,
            indices,
            outputs,
            files_of,
            more_lines,
            each_of,
            checkpoint: _,
            kind,
        } = wire;
        let input = |input: v1::InputFile| {
            let sha256 = bytes("sha256", &input.sha256)?;
            Ok(InputFile { path: input.path, sha256, executable: input.executable })
        };
        let of =
            |of: v1::FilesOf| Ok(FilesOf { job: bytes("files_of", &of.job)?, tasks: of.tasks });
        let more = |more: v1::MoreLines| Ok((more.first, bytes("more_lines", &more.lines)?));
        Ok(Self {
            work: Some(work(argv, drill, &kind)?)
                .filter(|work| kind.is_empty() || kind == work.kind())
                .ok_or(BadMessage::Work)?,
            env: env.into_iter().map(|variable| (variable.name, variable.value)).collect(),
            inputs: inputs.into_iter().map(input).collect::<Result<_, BadMessage>>()?,
            lines: optional("lines", &lines)?,
            more_lines: more_lines.into_iter().map(more).collect::<Result<_, BadMessage>>()?,
            indices: optional("indices", &indices)?,
            outputs,
            files_of: files_of.into_iter().map(of).collect::<Result<_, BadMessage>>()?,
            each_of: each_of.map(of).transpose()?,
        })
    }
}

impl v1::Program {
    /// Returns the kind of work that the tasks do, or `None` if the program is invalid.
    #[must_use]
    pub fn work(&self) -> Option<Work> {
        Program::try_from(self.clone()).ok().map(|program| program.work)
    }
}

/// Derives the kind of work that an array job's tasks perform from the fields of its program
/// message.
fn work(argv: Vec<String>, drill: Option<v1::DrillRange>, kind: &str) -> Result<Work, BadMessage> {
    match drill {
        None if argv.is_empty() => {
            let mut named = [Work::Bundle, Work::Inference, Work::Serving, Work::Wasm].into_iter();
            Ok(named.find(|work| work.kind() == kind).unwrap_or_default())
        }
        None => Ok(Work::Command(argv)),
        Some(drill) if argv.is_empty() => {
            Ok(Work::Drill(Workload::named(&drill.kernel, &drill.params)?))
        }
        Some(_) => Err(ArrayError::Both.into()),
    }
}

impl From<&Program> for v1::Program {
    fn from(program: &Program) -> Self {
        let Program { work, env, inputs, lines, more_lines, indices, outputs, files_of, each_of } =
            program;
        let variable = |(name, value): &(String, String)| v1::Variable {
            name: name.clone(),
            value: value.clone(),
        };
        let input = |input: &InputFile| {
            let InputFile { path, sha256, executable } = input;
            v1::InputFile { path: path.clone(), sha256: sha256.to_vec(), executable: *executable }
        };
        let of = |of: &FilesOf| v1::FilesOf { job: of.job.to_vec(), tasks: of.tasks };
        let (argv, drill) = match work {
            Work::Nothing | Work::Bundle | Work::Inference | Work::Serving | Work::Wasm => {
                (Vec::new(), None)
            }
            Work::Command(argv) => (argv.clone(), None),
            Work::Drill(workload) => {
                let (kernel, params) =
                    (workload.kernel().as_str().to_owned(), workload.params().to_vec());
                (Vec::new(), Some(v1::DrillRange { kernel, params }))
            }
        };
        Self {
            argv,
            env: env.iter().map(variable).collect(),
            inputs: inputs.iter().map(input).collect(),
            lines: lines.map(Vec::from).unwrap_or_default(),
            drill,
            indices: indices.map(Vec::from).unwrap_or_default(),
            outputs: outputs.clone(),
            files_of: files_of.iter().map(of).collect(),
            more_lines: more_lines
                .iter()
                .map(|(first, lines)| v1::MoreLines { first: *first, lines: lines.to_vec() })
                .collect(),
            each_of: each_of.as_ref().map(of),
            checkpoint: String::new(),
            kind: work.kind().to_owned(),
        }
    }
}

impl TryFrom<v1::Custody> for Custody {
    type Error = BadMessage;

    fn try_from(wire: v1::Custody) -> Result<Self, BadMessage> {
        let v1::Custody { vault, public, bundle, container, arch, internet } = wire;
        Ok(Self {
            vault: bytes("vault", &vault)?,
            public,
            bundle: optional("bundle", &bundle)?,
            container,
            arch,
            internet,
        })
    }
}

impl From<&Custody> for v1::Custody {
    fn from(custody: &Custody) -> Self {
        let Custody { vault, public, bundle, container, arch, internet } = custody.clone();
        Self {
            vault: vault.to_vec(),
            public,
            bundle: bundle.map(Vec::from).unwrap_or_default(),
            container,
            arch,
            internet,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn specs_and_programs_round_trip() {
        let form = |cores| ResourceVariant {
            cores,
            gpus_e2: 50,
            resources: [("radio".to_owned(), 2)].into(),
            weight: 3,
        };
        let spec = ArraySpec {
            tasks: 1,
            form: form(4),
            others: vec![form(5)],
            per_machine: 6,
            memory_bytes: 7,
            time_limit_s: 8,
            retries: 9,
            stop_after_fails: 10,
            priority: 11,
            grace_s: 12,
            within_s: 13,
            crashes_max: 14,
            gang: true,
            pinned: true,
        };
        assert_eq!(v1::SubmitArray::with_array_spec(&spec).array_spec().unwrap(), spec);
        assert_eq!(v1::Array::with_array_spec(&spec).array_spec().unwrap(), spec);
        assert_eq!(v1::ArrayTask::with_array_spec(&spec).array_spec().unwrap(), spec);

        let of = |byte| FilesOf { job: [byte; 20], tasks: 3 };
        let program = |work| Program {
            work,
            env: vec![("A".to_owned(), "b".to_owned())],
            inputs: vec![InputFile { path: "x".to_owned(), sha256: [1; 32], executable: true }],
            lines: Some([2; 32]),
            more_lines: vec![(9, [3; 32])],
            indices: Some([4; 32]),
            outputs: vec!["out".to_owned()],
            files_of: vec![of(5)],
            each_of: Some(of(6)),
        };
        let drill = Workload::named("igemm", &[64, 64, 64, 1]).unwrap();
        for work in [
            Work::Nothing,
            Work::Command(vec!["echo".to_owned(), String::new()]),
            Work::Drill(drill),
            Work::Bundle,
            Work::Inference,
            Work::Wasm,
            Work::Serving,
        ] {
            let program = program(work);
            assert_eq!(Program::try_from(v1::Program::from(&program)).unwrap(), program);
        }
    }

    #[test]
    fn inconsistent_messages_are_refused() {
        let kernel = v1::DrillRange { kernel: "igemm".to_owned(), params: vec![64, 64, 64, 1] };
        let both = v1::Program {
            argv: vec!["echo".to_owned()],
            drill: Some(kernel),
            ..v1::Program::default()
        };
        assert_eq!(Program::try_from(both), Err(ArrayError::Both.into()));
        let later = v1::Program { kind: "container".to_owned(), ..v1::Program::default() };
        assert_eq!(Program::try_from(later), Err(BadMessage::Work));
        let short = v1::Program { lines: vec![1; 31], ..v1::Program::default() };
        assert_eq!(
            Program::try_from(short).unwrap_err().to_string(),
            "lines has 31 bytes, must have 32"
        );
        let radio = v1::Resource { name: "radio".to_owned(), amount: 1 };
        assert_eq!(resources(&[radio.clone(), radio]), Err(BadMessage::Twice));
    }
}
