//! Sends notifications as plain-text e-mail through the operator's SMTP relay.

use super::events::{CONFIRMATION, timestamp};
use crate::{
    plain, refusal,
    settings::{MailSettings, MailTls, read_secret},
    store::Queued,
};
use lettre::{
    Address, SmtpTransport, Transport as _,
    message::{
        Mailbox,
        header::{ContentType, HeaderName, HeaderValue},
    },
    transport::smtp::authentication::Credentials,
};
use matrixai_client::{Error, Result};
use std::{collections::BTreeMap, time::Duration};

const ADDRESS_BYTES_MAX: usize = 254;
const IO_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Mailer {
    transport: SmtpTransport,
    from: Mailbox,
    domains: Vec<String>,
}

impl Mailer {
    pub(super) fn new(settings: &MailSettings) -> Result<Self> {
        // lettre takes its cryptography from the process's default, which may have been set already.
        #[allow(
            deprecated,
            reason = "ring has no post-quantum key exchange, and is our only crypto library"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let builder = match settings.tls {
            MailTls::Starttls => SmtpTransport::starttls_relay(&settings.host),
            MailTls::Implicit => SmtpTransport::relay(&settings.host),
            MailTls::None => Ok(SmtpTransport::builder_dangerous(&settings.host)),
        };
        let mut builder =
            builder.map_err(|error| Error::usage(format!("mail.host is unusable: {error}")))?;
        if let Some(port) = settings.port {
            builder = builder.port(port);
        }
        if let Some((name, file)) = settings.username.clone().zip(settings.password_file.as_deref())
        {
            builder = builder.credentials(Credentials::new(name, read_secret(file)?));
        }
        let invalid = |_| {
            Error::usage(
                "mail.from must be an address, such as \"MatrixAI <matrixai@example.org>\"",
            )
        };
        Ok(Self {
            transport: builder.timeout(Some(IO_TIMEOUT)).build(),
            from: settings.from.parse().map_err(invalid)?,
            domains: settings.domains.clone(),
        })
    }

    /// Checks that a text is one plain address in an allowed domain.
    pub(super) fn check(&self, text: &str) -> Result<Address> {
        // Quoted local parts, address literals and source routes could make a relay deliver elsewhere.
        let is_plain = text.len() <= ADDRESS_BYTES_MAX
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"@.+-_'=".contains(&byte));
        let address: Address = text.parse().ok().filter(|_| is_plain).ok_or_else(|| {
            refusal("bad_target", "An e-mail address must have the form name@example.org, in at most 254 ASCII characters.")
        })?;
        if !self.domains.is_empty()
            && !self.domains.iter().any(|domain| domain.eq_ignore_ascii_case(address.domain()))
        {
            return Err(refusal(
                "bad_target",
                format!(
                    "This portal sends e-mail only to addresses at {}.",
                    self.domains.join(", ")
                ),
            ));
        }
        Ok(address)
    }

    /// Hands a message to the relay. This function blocks.
    pub(super) fn send(
        &self,
        address: &str,
        subscription: &str,
        queued: &Queued,
    ) -> Result<(), String> {
        let mail = self.compose(address, subscription, queued)?;
        // A relay's reply may quote the address, which the team's admins must not see in `notify list`.
        self.transport.send(&mail).map(drop).map_err(|error| match error.status() {
            Some(code) => format!("the mail relay answered with the code {code}"),
            None => format!("the mail relay cannot be used: {error}"),
        })
    }

    fn compose(
        &self,
        address: &str,
        subscription: &str,
        Queued { id, message }: &Queued,
    ) -> Result<lettre::Message, String> {
        let mut body = format!("{}\n\n", message.summary);
        let fields: BTreeMap<&String, &str> = message
            .data
            .as_object()
            .into_iter()
            .flatten()
            .filter_map(|(name, value)| Some((name, value.as_str()?)))
            .collect();
        for (name, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
            body += &format!("{name}: {}\n", plain(value));
        }
        // The tasks' records are private, so the portal cannot quote their exit statuses or their output.
        let failed_job = message.data["job"]
            .as_str()
            .filter(|_| message.data["failed_tasks"].as_u64() > Some(0));
        let advice = failed_job.map_or_else(String::new, |job| {
            format!("To see how the tasks have failed, run:\n\n  matrixai job tasks --failed {job}\n  matrixai logs {job}\n\n")
        });
        body += &match message.data["code"].as_str().filter(|_| message.kind == CONFIRMATION) {
            Some(code) => format!(
                "\nIf you have asked for this, run within a day:\n\n  matrixai notify confirm {code}\n\nOtherwise, ignore this message.\n"
            ),
            None => format!(
                "time: {}\n\n{advice}To stop these messages, run:\n\n  matrixai notify remove {subscription}\n",
                timestamp(message.at_ms)
            ),
        };
        lettre::Message::builder()
            .from(self.from.clone())
            .to(self.check(address).map_err(|error| error.to_string())?.into())
            .subject(format!("[MatrixAI] {}", message.summary.trim_end_matches('.')))
            // Mail clients recognise a repeated delivery by this id.
            .message_id(Some(format!("<{id}@{}>", self.from.email.domain())))
            .raw_header(HeaderValue::new(
                HeaderName::new_from_ascii_str("Auto-Submitted"),
                "auto-generated".into(),
            ))
            .header(ContentType::TEXT_PLAIN)
            .body(body)
            .map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notify::events;
    use matrixai_client::v1;

    fn mailer() -> Mailer {
        Mailer::new(
            &toml::from_str(
                "host = 'localhost'\nfrom = 'portal@example.org'\ndomains = ['example.org']",
            )
            .unwrap(),
        )
        .unwrap()
    }

    #[test]
    fn only_one_plain_address_in_an_allowed_domain_is_accepted() {
        let mailer = mailer();
        assert!(mailer.check("ann.o'neil+jobs@Example.org").is_ok());
        for text in [
            "ann@example.org\r\nBcc: bob@example.com",
            "Ann <ann@example.org>",
            "a@example.org,b@example.org",
            "bob%example.com@example.org",
            "ann@example.com",
            "ann",
            "",
        ] {
            assert_eq!(mailer.check(text).unwrap_err().name(), "bad_target", "{text}");
        }
    }

    #[test]
    fn the_message_about_a_failed_job_has_its_cause() {
        let job = v1::Job {
            id: vec![7; 2],
            state: "failed".into(),
            reason: "2 of its tasks failed.".into(),
            array: Some(v1::Array { failed: 2, ..Default::default() }),
            ..Default::default()
        };
        let message = events::job_ended(&job).message;
        assert!(message.summary.ends_with("in the state failed. 2 of its tasks failed."));
        let mail =
            mailer().compose("ann@example.org", "s", &Queued { id: "msg_1".into(), message });
        let text = String::from_utf8(mail.unwrap().formatted()).unwrap();
        assert!(text.contains("matrixai job tasks --failed 0707"), "{text}");
    }

    #[test]
    fn a_name_cannot_add_a_header_or_a_line() {
        let job = v1::Job {
            name: "x\r\nBcc: bob@example.com".into(),
            project: "p\nBcc: <b>".into(),
            ..Default::default()
        };
        let queued = Queued { id: "msg_1".into(), message: events::job_ended(&job).message };
        let text = String::from_utf8(
            mailer().compose("ann@example.org", "s", &queued).unwrap().formatted(),
        )
        .unwrap();
        assert!(text.contains("Content-Type: text/plain") && !text.contains("\nBcc"), "{text}");
    }
}
