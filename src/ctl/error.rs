//! Command errors and exit codes.

/// Completes a sentence about what cannot be done with `--url`.
pub const ON_A_MEMBER: &str = "needs the DCS, so it must run on a member, without --url or ctl.url";

/// Why the password is not sent to this URL.
#[must_use]
pub fn unencrypted(url: &str) -> String {
    format!("the password is not sent to {url}, which has no TLS; give --ca-file, or --insecure to send it unencrypted")
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CtlError {
    /// The command failed or was refused.
    #[error("{0}")]
    Message(String),
    /// The DCS does not respond.
    #[error("{0}")]
    StoreSilent(String),
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// End of input at a prompt.
    #[error("Aborted!")]
    Aborted,
    /// A report was printed; this is its exit code.
    #[error("the result is {0}")]
    Verdict(u8),
}

impl CtlError {
    #[must_use]
    pub fn message(text: impl Into<String>) -> Self {
        Self::Message(text.into())
    }

    /// The line on standard error.
    #[must_use]
    pub fn shown(&self) -> String {
        match self {
            Self::Aborted => self.to_string(),
            other => format!("Error: {other}"),
        }
    }

    /// The message for standard error. A report needs none.
    #[must_use]
    pub fn complaint(&self) -> Option<String> {
        (!matches!(self, Self::Verdict(_))).then(|| self.shown())
    }

    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Verdict(code) => *code,
            Self::Usage(_) => 2,
            Self::Message(_) | Self::StoreSilent(_) | Self::Aborted => 1,
        }
    }
}
