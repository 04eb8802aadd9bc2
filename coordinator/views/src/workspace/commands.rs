//! The commands that connect to a workspace, download its save and continue it.

use super::{Workspace, WorkspaceEnd};
use matrixai_proto::v1;
use matrixai_protocol::array::GPU_E2;

/// The default of `rent --idle`, in seconds.
const IDLE_S_DEFAULT: u32 = 1_800;
/// The number of hexadecimal digits of a job's id in a command.
const ID_DIGITS: usize = 10;

/// The private settings of a workspace, which only readers of its bundle know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkspaceSettings {
    /// The image's name, as the owner wrote it.
    pub image: String,
    /// The name of the kept directory, or an empty string.
    pub directory: String,
    /// The idle time after which the workspace ends, in seconds; 0 means never.
    pub idle_s: u32,
    /// The owners that an encrypted workspace trusts, as `--trust` takes them.
    pub trusted: Vec<String>,
    /// The names and mount points of the volumes.
    pub volumes: Vec<(String, String)>,
}

impl WorkspaceSettings {
    /// Returns `None` unless the bundle is that of a workspace.
    pub fn of(bundle: &v1::Bundle) -> Option<Self> {
        let interaction = bundle.interaction.as_ref().filter(|of| !of.runs_command)?;
        let image = bundle.container.as_ref().and_then(|container| container.image.as_ref());
        Some(Self {
            image: image.map(|image| image.name.clone()).unwrap_or_default(),
            directory: bundle.checkpoint.clone(),
            idle_s: interaction.idle_s,
            volumes: bundle.volumes.iter().map(|of| (of.name.clone(), of.path.clone())).collect(),
            trusted: bundle
                .trusted
                .iter()
                .map(|owner| if owner.is_empty() { "self".to_owned() } else { hex::encode(owner) })
                .collect(),
        })
    }
}

impl Workspace<'_> {
    /// Returns the commands that apply to the workspace now, each after its purpose. Without
    /// `settings`, placeholders in capitals stand for the private values.
    pub fn commands(self, settings: Option<&WorkspaceSettings>) -> Vec<(&'static str, String)> {
        let id: String = hex::encode(&self.job.id).chars().take(ID_DIGITS).collect();
        let has_save = self.save().is_some() || self.is_saving();
        let continuation = || format!("{} --from {id}", self.rent_command(settings));
        let mut commands = Vec::new();
        match self.end() {
            None => commands.extend([
                ("Open a shell", format!("matrixai ssh {id}")),
                ("Forward a port", format!("matrixai port {id} 8888")),
            ]),
            Some(WorkspaceEnd::Failed) if self.job.matched_ms > 0 => {
                commands.push(("Read the log", format!("matrixai logs {id}")));
            }
            Some(_) => {}
        }
        if has_save {
            commands.push(("Download the last save", format!("matrixai fetch {id}")));
        }
        match self.end() {
            None if self.keeps_directory() => {
                commands.push(("Continue after the end", continuation()));
            }
            None => {}
            Some(_) if has_save => commands.push(("Continue in a new workspace", continuation())),
            Some(_) => {
                let directory = settings.map_or("DIRECTORY", |of| of.directory.as_str());
                let keep = self.keeps_directory().then(|| option("keep", directory));
                let command = self.rent_command(settings) + &keep.unwrap_or_default();
                commands.push(("Start a new workspace", command));
            }
        }
        commands
    }

    /// Returns the `rent` command for a workspace with the same name, image, resources and query.
    fn rent_command(self, settings: Option<&WorkspaceSettings>) -> String {
        let v1::Array { cores, gpus_e2, memory_bytes, custody, query, trust, .. } = self.array;
        let gpus = f64::from(*gpus_e2) / f64::from(GPU_E2);
        let idle_s = settings.map(|of| of.idle_s).filter(|idle_s| *idle_s != IDLE_S_DEFAULT);
        let query = own_conditions(
            if trust.is_some() { without_trust(query) } else { query },
            &self.job.owner,
        );
        let trusted = settings.map_or_else(|| "OWNERS".to_owned(), |of| of.trusted.join(","));
        let mounts = self.array.again.iter().flat_map(|command| &command.volumes);
        let volumes = settings.into_iter().flat_map(|of| &of.volumes).zip(mounts).map(
            |((name, path), mount)| {
                option(
                    "volume",
                    &format!("{name}:{path}{}", if mount.writable { "" } else { ":ro" }),
                )
            },
        );
        let options = [
            Some(option("name", &self.job.name)),
            Some(option("image", settings.map_or("IMAGE", |of| of.image.as_str()))),
            trust.as_ref().map(|_| option("trust", &trusted)),
            Some(volumes.collect()),
            custody.as_ref().filter(|of| of.internet).map(|_| " --internet".to_owned()),
            (*cores > 1).then(|| format!(" --cores {cores}")),
            (*gpus_e2 > 0).then(|| format!(" --gpus {gpus}")),
            (*memory_bytes > 0).then(|| format!(" --memory {}MiB", memory_bytes.div_ceil(1 << 20))),
            idle_s.map(|idle_s| format!(" --idle {idle_s}s")),
            // The query may restrict who sees the directory, so a continuation must not drop it.
            (!query.is_empty()).then(|| option("where", query)),
        ];
        format!("matrixai rent{}", options.into_iter().flatten().collect::<String>())
    }
}

/// Formats an option, with a leading space, so that a shell and the parser read `value` as text.
fn option(name: &str, value: &str) -> String {
    // A terminal acts on control characters even inside quotes.
    let value = value.replace(char::is_control, "\u{fffd}");
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!(" --{name}{separator}{}", shlex::try_quote(&value).unwrap_or_default())
}

/// Removes the two conditions that `--trust` appends from a canonical query.
fn without_trust(query: &str) -> &str {
    let Some(rest) = query.strip_suffix(" && encryption == \"yes\"") else { return query };
    rest.rsplit_once(" && ").map_or("", |(own, _owners)| own)
}

/// Removes the conditions that `rent` appends to the user's query from a canonical query.
fn own_conditions<'a>(query: &'a str, owner: &[u8]) -> &'a str {
    let other_owner = format!("owner != \"{}\"", hex::encode(owner));
    let appended = ["storage == \"yes\"", "streams == \"yes\"", &other_owner];
    appended.into_iter().fold(query, |query, condition| match query.strip_suffix(condition) {
        Some("") => "",
        Some(rest) => rest.strip_suffix(" && ").unwrap_or(query),
        None => query,
    })
}
