//! The options of `coordinator` that say how it is reached and how it gets its certificate.

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct AccessArgs {
    /// Address at which other machines reach this coordinator, if it differs from the listen
    /// address, as behind a port forward. A port replaces that of --grpc.
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
}

impl AccessArgs {
    /// Returns the settings that these options override.
    pub(crate) fn settings(&self) -> Vec<(&'static str, String)> {
        let given = [
            ("advertise", self.advertise.clone()),
        ];
        given.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }
}
