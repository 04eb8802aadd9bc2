//! The options of `coordinator` that say how it is reached, how it gets its certificate and which chain node
//! it reads.

use super::reserve::{ChainUrl, chain_url};
use clap::Args;
use std::{fmt, path::PathBuf};

/// An unparsed join token, which `Debug` omits.
#[derive(Clone)]
struct TokenText(String);

impl fmt::Debug for TokenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenText(…)")
    }
}

#[derive(Debug, Args)]
pub(crate) struct AccessArgs {
    /// Address at which other machines reach this coordinator, if it differs from the listen
    /// address, as behind a port forward. A port replaces that of --grpc.
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// Start the first coordinator of a new cluster of N coordinators, or of three if N is
    /// omitted. The coordinator creates a certificate authority in its data directory, and prints a
    /// join token for each of the others.
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "3", value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) new_cluster: Option<u8>,
    /// Join token from the first coordinator or from `cluster invite`, which this coordinator
    /// exchanges for its TLS certificate. Needed only at the first start.
    #[arg(long, value_parser = token_text)]
    token: Option<TokenText>,
    /// URL at which users open the web pages, such as `https://market.example.org`, if it differs
    /// from the advertised address.
    #[arg(long, value_name = "URL")]
    public_url: Option<String>,
    /// Address that the web pages give to clients and workers, such as that of a reverse proxy. By
    /// default they list all coordinators.
    #[arg(long, value_name = "HOST:PORT")]
    public_grpc: Option<String>,
    /// Certificate chain (PEM) for the web pages alone, which may come from a public CA. Renewed
    /// files are reloaded within 30 s.
    #[arg(long, value_name = "FILE")]
    web_cert: Option<PathBuf>,
    /// Private key (PEM) of the certificate for the web pages.
    #[arg(long, value_name = "FILE")]
    web_key: Option<PathBuf>,
    /// URL of this coordinator's own chain node, which a backed network needs. Other users of this
    /// machine can read a command line, so put a URL with an API key into the settings file or
    /// into MATRIXAI__CHAIN__URL instead.
    #[arg(long, value_name = "URL", value_parser = chain_url)]
    chain_url: Option<ChainUrl>,
}

impl AccessArgs {
    /// Returns the settings that these options override.
    pub(crate) fn settings(&self) -> Vec<(&'static str, String)> {
        let given = [
            ("advertise", self.advertise.clone()),
            ("new_cluster", self.new_cluster.map(|size| size.to_string())),
            ("token", self.token.clone().map(|text| text.0)),
            ("public.url", self.public_url.clone()),
            ("public.grpc", self.public_grpc.clone()),
            ("public.web_cert", self.web_cert.as_ref().map(|path| path.display().to_string())),
            ("public.web_key", self.web_key.as_ref().map(|path| path.display().to_string())),
            ("chain.url", self.chain_url.clone().map(|url| url.0)),
        ];
        given.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }
}

/// Accepts any text, because the parser's own error would quote a damaged token. The coordinator
/// validates the token with its other settings.
fn token_text(text: &str) -> Result<TokenText, std::convert::Infallible> {
    Ok(TokenText(text.to_owned()))
}
