//! Redacts and truncates command arguments for SLOWLOG and MONITOR.

use trefoil_commands::Spec;
use trefoil_wire::Args;

/// Redis's placeholder for a secret.
const REDACTED: &[u8] = b"(redacted)";

/// How much of a call is shown.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The most arguments. If a call has more, the last entry says how many were omitted.
    pub args: usize,
    /// The most bytes of each argument.
    pub arg_len: usize,
    /// The approximate total in bytes. Later arguments are omitted.
    pub len: usize,
}

/// The arguments of a call, redacted and truncated for display.
pub fn shown(spec: &Spec, args: Args<'_>, limits: Limits) -> Vec<Box<[u8]>> {
    let kept_max = if args.len() > limits.args { limits.args - 1 } else { args.len() };
    let show = |at: usize| match args.get(at) {
        _ if (spec.is_secret)(args, at) => REDACTED.into(),
        arg if arg.len() > limits.arg_len => {
            let mut cut = arg[..limits.arg_len].to_vec();
            let missing = arg.len() - limits.arg_len;
            cut.extend_from_slice(format!("... ({missing} more bytes)").as_bytes());
            cut.into()
        }
        arg => arg.into(),
    };
    let (mut all, mut len) = (Vec::new(), 0);
    while all.len() < kept_max && len < limits.len {
        let arg: Box<[u8]> = show(all.len());
        len += arg.len();
        all.push(arg);
    }
    if all.len() < args.len() {
        let missing = args.len() - all.len();
        all.push(format!("... ({missing} more arguments)").into_bytes().into());
    }
    all
}

#[cfg(test)]
mod tests {
    use trefoil_wire::Span;

    use super::*;

    fn texts(spec: &Spec, words: &[&str], limits: Limits) -> Vec<String> {
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        for word in words {
            spans.push(Span { start: bytes.len() as u32, len: word.len() as u32 });
            bytes.extend_from_slice(word.as_bytes());
        }
        let args = shown(spec, Args::new(&bytes, &spans), limits);
        args.iter().map(|arg| String::from_utf8_lossy(arg).into_owned()).collect()
    }

    #[test]
    fn long_arguments_are_truncated_and_omitted_ones_counted() {
        let limits = Limits { args: 3, arg_len: 4, len: 100 };
        let spec = Spec::BASE;
        assert_eq!(texts(&spec, &["a", "bcde", "f"], limits), ["a", "bcde", "f"]);
        let cut = texts(&spec, &["a", "bcdefg", "h", "i"], limits);
        assert_eq!(cut, ["a", "bcde... (2 more bytes)", "... (2 more arguments)"]);
        let short = Limits { args: 10, arg_len: 4, len: 3 };
        assert_eq!(
            texts(&spec, &["ab", "cd", "ef"], short),
            ["ab", "cd", "... (1 more arguments)"]
        );
    }

    #[test]
    fn secrets_are_hidden() {
        let spec = Spec { is_secret: |_, at| at == 1, ..Spec::BASE };
        let limits = Limits { args: 3, arg_len: 4, len: 100 };
        assert_eq!(texts(&spec, &["auth", "secret"], limits), ["auth", "(redacted)"]);
    }
}
