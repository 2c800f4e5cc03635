//! Quoting for the commands that messages suggest, which users paste into a shell.

use std::path::Path;

/// Quotes a word for a shell. An ordinary name stays as it is.
#[must_use]
pub fn quote(argument: &str) -> String {
    quote_unless_plain(argument, "-_%@:./=")
}

/// Quotes a path for a shell. Unlike [`quote`], it also leaves `+` and `,` bare.
#[must_use]
pub fn quote_path(path: &Path) -> String {
    quote_unless_plain(&path.to_string_lossy(), "-_%@:./=+,")
}

fn quote_unless_plain(argument: &str, plain: &str) -> String {
    if argument.chars().all(|c| c.is_ascii_alphanumeric() || plain.contains(c)) {
        argument.to_owned()
    } else if argument.contains(char::is_control) {
        // A terminal would act on pasted control characters even within quotes.
        format!("$'{}'", argument.as_bytes().escape_ascii())
    } else {
        format!("'{}'", argument.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_quoted_words_unchanged() {
        for argument in ["pod@1", "a|b", "it's $(echo x) `echo y`", "line\n'\u{3}é\\"] {
            assert!(!quote(argument).contains(char::is_control));
            let script = format!("printf %s {}", quote(argument));
            let printed = std::process::Command::new("bash")
                .args(["-c", &script])
                .output()
                .expect("bash runs");
            assert_eq!(printed.stdout, argument.as_bytes());
        }
    }

    #[test]
    fn a_path_is_quoted_only_if_a_shell_needs_it() {
        assert_eq!(quote_path(Path::new("/tls/a+b,c.key")), "/tls/a+b,c.key");
        assert_eq!(quote_path(Path::new("/my data")), "'/my data'");
    }
}
