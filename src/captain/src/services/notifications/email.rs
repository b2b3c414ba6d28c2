//! The SMTP receiver.

use std::{fmt::Display, time::Duration};

use lettre::{
    AsyncSmtpTransport, AsyncTransport, Tokio1Executor,
    message::{MessageBuilder, header::ContentType},
    transport::smtp::{
        SMTP_PORT, SUBMISSION_PORT, SUBMISSIONS_PORT,
        client::{Certificate, CertificateStore, Tls, TlsParameters},
    },
};
use pooldeck_external::http;
use pooldeck_model::{Diagnostic, ErrorKind};
use serde::Deserialize;
use tokio::time::timeout;

use super::{
    Message,
    config::{FilePath, Variable, read_secret},
};

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a mapping")]
pub(super) struct Email {
    host: String,
    port: Option<u16>,
    #[serde(default)]
    tls: TlsMode,
    ca_file: Option<FilePath>,
    username: Option<String>,
    password_file: Option<FilePath>,
    password_env: Option<Variable>,
    from: String,
    to: Vec<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum TlsMode {
    /// Fails if the server does not offer it.
    #[default]
    StartTls,
    Implicit,
    None,
}

impl Email {
    pub(super) fn validate(&self) -> Result<(), &'static str> {
        if self.host.is_empty() || self.host.contains(['/', '@']) {
            return Err("`host` must be a hostname or IP address");
        }

        let has_login = match (&self.username, &self.password_file, &self.password_env) {
            (None, None, None) => false,
            (Some(_), Some(_), None) | (Some(_), None, Some(_)) => true,
            _ => return Err("set `username` and either `password_file` or `password_env`"),
        };
        if has_login && self.tls == TlsMode::None {
            return Err(
                "the password would be sent unencrypted; set `tls` to `starttls` or `implicit`",
            );
        }

        if self.to.is_empty() {
            return Err("`to` needs at least one address");
        }
        self.headers().map(drop)
    }

    pub(super) async fn send(&self, message: &Message) -> Result<(), Diagnostic> {
        let mail = self
            .headers()
            .map_err(failed)?
            .message_id(Some(format!(
                "<{}@pooldeck.internal>",
                message.idempotency_key()
            )))
            .subject(message.subject())
            .body(message.text())
            .map_err(failed)?;

        let (port, tls) = match self.tls {
            TlsMode::StartTls => (SUBMISSION_PORT, Tls::Required(self.tls_parameters()?)),
            TlsMode::Implicit => (SUBMISSIONS_PORT, Tls::Wrapper(self.tls_parameters()?)),
            TlsMode::None => (SMTP_PORT, Tls::None),
        };
        // This builder is "dangerous" only in that it has no TLS until `tls` is called.
        let mut builder = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&self.host)
            .port(self.port.unwrap_or(port))
            .tls(tls);

        let password = read_secret(
            self.password_file.as_ref(),
            self.password_env.as_ref(),
            "the SMTP password",
        )?;
        if let Some(login) = self.username.clone().zip(password) {
            builder = builder.credentials(login.into());
        }

        let transport = builder.build::<Tokio1Executor>();
        let response = timeout(TIMEOUT, transport.send(mail))
            .await
            .map_err(failed)?;
        response.map(drop).map_err(failed)
    }

    /// Starts a plain-text mail with the sender and recipients. Fails if an address is invalid.
    fn headers(&self) -> Result<MessageBuilder, &'static str> {
        let from = self
            .from
            .parse()
            .map_err(|_| "`from` is not an email address")?;
        let mut builder = MessageBuilder::new()
            .from(from)
            .header(ContentType::TEXT_PLAIN);

        for address in &self.to {
            let recipient = address
                .parse()
                .map_err(|_| "`to` has an invalid email address")?;
            builder = builder.to(recipient);
        }
        Ok(builder)
    }

    /// Returns TLS settings that trust only `ca_file` if it is set, and otherwise the default roots.
    fn tls_parameters(&self) -> Result<TlsParameters, Diagnostic> {
        let mut builder = TlsParameters::builder(self.host.clone());
        if let Some(FilePath(path)) = &self.ca_file {
            let roots = Certificate::from_pem(&http::read_ca_file(path)?).map_err(failed)?;
            builder = builder
                .certificate_store(CertificateStore::None)
                .add_root_certificate(roots);
        }
        builder.build().map_err(failed)
    }
}

fn failed(cause: impl Display) -> Diagnostic {
    Diagnostic::new(ErrorKind::Unavailable, "SMTP delivery failed").with_cause(cause)
}
