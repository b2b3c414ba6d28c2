//! A script's call of a fake command, and the reply to it.

use std::fmt;

/// One invocation of a fake command. Paths are as on a real server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Call {
    /// The file name of the command, such as `kubectl`.
    pub program: String,
    pub args: Vec<String>,
    /// Empty unless the arguments name standard input; see `shim.sh`.
    pub stdin: String,
}

impl Call {
    /// Returns the arguments that are neither options nor the values of the options in `with_value`.
    pub fn operands(&self, with_value: &[&str]) -> Vec<&str> {
        let mut operands = Vec::new();
        let mut args = self.args.iter().map(String::as_str);
        while let Some(arg) = args.next() {
            if with_value.contains(&arg) {
                args.next();
            } else if !arg.starts_with('-') {
                operands.push(arg);
            }
        }
        operands
    }

    /// Returns the values of `NAME VALUE` and `NAME=VALUE`, in order.
    pub fn options(&self, name: &str) -> Vec<&str> {
        let values = self.args.iter().enumerate().filter_map(|(index, arg)| {
            match arg.strip_prefix(name)? {
                "" => self.args.get(index + 1).map(String::as_str),
                rest => rest.strip_prefix('='),
            }
        });
        values.collect()
    }

    /// Returns the last value of an option.
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options(name).pop()
    }

    /// Whether the calls are the same, apart from process IDs and names from `mktemp`.
    pub fn is_repeat_of(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|call| {
            let line = call.to_string();
            let mut previous = "";
            let words = line.split(['/', '.', ' ']).filter(|word| {
                !["proc", "backup", "tmp"].contains(&std::mem::replace(&mut previous, word))
            });
            (words.collect::<String>(), &call.stdin)
        });
        own == other
    }

    /// Whether an argument is exactly `arg`.
    pub fn has(&self, arg: &str) -> bool {
        self.args.iter().any(|own| own == arg)
    }

    /// Whether the command line contains each of the space-separated `words`, in that order.
    pub fn matches(&self, words: &str) -> bool {
        let line = self.to_string();
        let mut rest = line.as_str();
        words.split(' ').all(|word| {
            let found = rest.split_once(word);
            found.inspect(|(_, after)| rest = after).is_some()
        })
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.program, self.args.join(" "))
    }
}

/// What a fake command does.
#[derive(Debug, Clone)]
pub enum Reply {
    Exit {
        code: u8,
        stdout: String,
        stderr: String,
    },
    /// Runs this machine's program of the same name, with the call's arguments.
    RunReal,
    /// Prints this text, and then runs until the script kills it.
    HangAfter(String),
}

impl Reply {
    /// Exits 0 without output.
    pub fn ok() -> Self {
        Self::out("")
    }

    /// Prints `stdout` unchanged and exits 0.
    pub fn out(stdout: impl Into<String>) -> Self {
        Self::exit(0, stdout)
    }

    /// Prints each item as a line and exits 0.
    pub fn lines(lines: impl IntoIterator<Item = impl fmt::Display>) -> Self {
        let lines = lines.into_iter().map(|line| line.to_string() + "\n");
        Self::out(lines.collect::<String>())
    }

    /// Prints a line on standard error and exits 1.
    pub fn error(message: impl fmt::Display) -> Self {
        Self::Exit {
            code: 1,
            stdout: String::new(),
            stderr: format!("{message}\n"),
        }
    }

    /// Exits 0 or 1 without output.
    pub fn status(success: bool) -> Self {
        Self::exit(u8::from(!success), "")
    }

    pub fn exit(code: u8, stdout: impl Into<String>) -> Self {
        Self::Exit {
            code,
            stdout: stdout.into(),
            stderr: String::new(),
        }
    }
}
