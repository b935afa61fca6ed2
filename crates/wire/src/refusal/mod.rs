//! The error replies that programs act on, such as those of an outage (ADR 82).
//!
//! A [`Refusal`] is defined once, with its text, its [`Effect`] and its [`Outage`]. A node passes
//! it on as an [`ErrorReply`]. Only text from another process is parsed.
//!
//! Invariants: a refusal's text parses back to it, whatever its details say. A released text never
//! changes, because nodes of the previous release recognize it by its words.

mod code;
mod table;
mod template;

use std::borrow::Cow;
use std::fmt;

pub use code::Code;
pub use table::Refusal;

/// Precedes the error for which an EXEC was refused.
const ABORTED: &str = "EXECABORT Transaction discarded because of: ";
/// Precedes the name of the script in which a command has failed.
const IN_SCRIPT: &str = " script: ";
/// The most errors that [`causes`] yields. Each node on a command's way adds at most two.
const CAUSES_MAX: usize = 16;

/// What a refused command has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// It has not run.
    NotRun,
    /// All of it, or a part, may take effect.
    MayHaveRun,
}

/// What an error says about the cluster, if it is not about the command. A consumer, such as the
/// worker of a job queue, would exit on such an error (ADR 62).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outage {
    /// The command has not run, and may succeed later. A consumer waits.
    Unavailable,
    /// The command has not run, because the node is leaving its cluster. A blocked consumer is sent
    /// to another node, or disconnected.
    Leaving,
    /// The command may have run. A consumer is disconnected.
    Unknown,
    /// A failover has lost writes that the session had observed. A consumer is disconnected, unless
    /// it manages its session.
    LostBranch,
}

impl Refusal {
    /// Recognizes an error from another process, also as the reason of an EXECABORT.
    #[must_use]
    pub fn parse(text: &str) -> Option<Refusal> {
        recognize(text).map(|(refusal, _)| refusal)
    }

    /// The reply with `details` in the places that the template marks with `{}`.
    #[cold]
    #[must_use]
    pub fn with(self, details: &[&dyn fmt::Display]) -> ErrorReply {
        ErrorReply::new(Some(self), template::fill(self.template(), details).into())
    }

    /// The text of a refusal that has no details.
    #[must_use]
    pub const fn text(self) -> &'static str {
        debug_assert!(!template::has_details(self.template()), "this refusal needs its details");
        self.template()
    }

    /// Whether it is the error `text`, or one of its [`causes`].
    #[must_use]
    pub fn is_cause_of(self, text: &str) -> bool {
        causes(text).any(|cause| Refusal::parse(cause) == Some(self))
    }
}

/// Returns the refusal and its last detail.
fn recognize(text: &str) -> Option<(Refusal, &str)> {
    let text = without_script_location(text.strip_prefix(ABORTED).unwrap_or(text));
    let code = Code::of(text)?.word();
    for &refusal in Refusal::ALL {
        if refusal.template().starts_with(code)
            && let Some(detail) = template::last_detail(refusal.template(), text)
        {
            return Some((refusal, detail));
        }
    }
    None
}

/// Removes what a script appends to the error of a command that it has called.
fn without_script_location(text: &str) -> &str {
    let mut location = text;
    while let Some((_, later)) = location.split_once(IN_SCRIPT) {
        location = later;
    }
    let name = match location.split_once(", on @") {
        Some((name, _)) if location.as_bytes().ends_with(b".") => name,
        _ => location,
    };
    for byte in name.as_bytes() {
        if !byte.is_ascii_alphanumeric() && *byte != b'_' {
            return text;
        }
    }
    text.split_at(text.len() - location.len()).0.strip_suffix(IN_SCRIPT).unwrap_or(text)
}

/// An error, and then each error that it quotes as its cause.
#[must_use]
pub fn causes(text: &str) -> Causes<'_> {
    Causes { next: Some(text), left: CAUSES_MAX }
}

/// The iterator of [`causes`].
#[derive(Clone, Debug)]
pub struct Causes<'a> {
    next: Option<&'a str>,
    left: usize,
}

impl<'a> Iterator for Causes<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        self.left = self.left.checked_sub(1)?;
        let text = self.next?;
        self.next = cause(text);
        Some(text)
    }
}

fn cause(text: &str) -> Option<&str> {
    if let Some(reason) = text.strip_prefix(ABORTED) {
        return Some(reason);
    }
    let (refusal, detail) = recognize(text)?;
    refusal.quotes_cause().then_some(detail)
}

/// The text of an error reply, with its classification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ErrorReply {
    text: Cow<'static, str>,
    refusal: Option<Refusal>,
    outage: Option<Outage>,
}

impl ErrorReply {
    fn new(refusal: Option<Refusal>, text: Cow<'static, str>) -> ErrorReply {
        let mut reply = ErrorReply { text, refusal, outage: None };
        reply.outage = match refusal {
            // Waiting would not bring a deleted user back.
            Some(Refusal::CannotForward) if Refusal::UnknownUser.is_cause_of(&reply.text) => None,
            Some(refusal) => refusal.outage(),
            // Redis, or a later release, may have other words. The remaining codes are too general.
            None => match Code::of(reply.text.strip_prefix(ABORTED).unwrap_or(&reply.text)) {
                Some(Code::MasterDown) => Some(Outage::Unavailable),
                Some(Code::LostBranch) => Some(Outage::LostBranch),
                _ => None,
            },
        };
        reply
    }

    /// Classifies an error from another process, which may belong to another release.
    #[cold]
    #[must_use]
    pub fn parse(text: &[u8]) -> ErrorReply {
        let text = String::from_utf8_lossy(text).into_owned();
        ErrorReply::new(Refusal::parse(&text), text.into())
    }

    /// The reply to an EXEC that is refused for this reason.
    #[must_use]
    pub fn aborting_transaction(self) -> ErrorReply {
        ErrorReply { text: format!("{ABORTED}{}", self.text()).into(), ..self }
    }

    /// The text, which starts with the code.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The refusal that it reports, also as the reason of an EXECABORT.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    /// The outage that it reports.
    #[must_use]
    pub fn outage(&self) -> Option<Outage> {
        self.outage
    }
}

impl Effect {
    /// What the command that got the error `text` has done. An error that is no [`Refusal`] is
    /// judged by its code. The earlier calls of a script or transaction are not counted.
    #[must_use]
    pub fn of(text: &str) -> Effect {
        match Refusal::parse(text) {
            Some(refusal) => refusal.effect(),
            None if Code::Unknown.begins(text) => Effect::MayHaveRun,
            None => Effect::NotRun,
        }
    }
}

impl From<Refusal> for ErrorReply {
    fn from(refusal: Refusal) -> ErrorReply {
        ErrorReply::new(Some(refusal), refusal.text().into())
    }
}

/// An error that is no outage. The text is not parsed, except by a debug assertion.
impl From<Cow<'static, str>> for ErrorReply {
    fn from(text: Cow<'static, str>) -> ErrorReply {
        debug_assert!(
            ErrorReply::parse(text.as_bytes()).outage.is_none(),
            "an outage is passed as a Refusal, not as text: {text}"
        );
        ErrorReply { text, refusal: None, outage: None }
    }
}

impl From<&'static str> for ErrorReply {
    fn from(text: &'static str) -> ErrorReply {
        Cow::Borrowed(text).into()
    }
}

impl From<String> for ErrorReply {
    fn from(text: String) -> ErrorReply {
        Cow::<str>::Owned(text).into()
    }
}

impl From<ErrorReply> for String {
    fn from(reply: ErrorReply) -> String {
        reply.text.into_owned()
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
