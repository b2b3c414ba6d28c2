//! Evaluates simple Jinja2 templates, so that common inventories do not need Ansible.
//!
//! Supported: variables, `.key` and `[key]`, `hostvars`, `lookup('env', NAME)`, `~`, and the filters
//! `default`, `lower` and `upper`. Anything else is left to Ansible.

use super::{
    groups::Hosts,
    project::{self, Project},
    yaml::{Position, YamlNode, YamlValue, is_template},
};

/// Limits on nesting and on the bytes processed for one value, against recursive definitions.
const MAX_DEPTH: usize = 48;
const BUDGET: usize = 1 << 20;

/// Why a value has no result.
#[derive(Debug)]
pub(super) enum Unresolved {
    /// The named variable or key does not exist.
    Undefined(String),
    /// The value is encrypted, or uses other Jinja2 features.
    NeedsAnsible,
}

use Unresolved::{NeedsAnsible, Undefined};

type Evaluation = Result<YamlNode, Unresolved>;

/// Evaluates the templates in `node` with the variables of `host`.
pub(super) fn render(
    node: &YamlNode,
    host: &str,
    hosts: &Hosts,
    project: &Project<'_>,
) -> Evaluation {
    let mut evaluator = Evaluator {
        hosts,
        project,
        at: &node.at,
        depth: 0,
        budget: BUDGET,
    };
    evaluator.value(node, host)
}

/// A recursive-descent parser that evaluates as it reads. Its methods advance `rest`, the unread
/// part of the template.
struct Evaluator<'a> {
    hosts: &'a Hosts,
    project: &'a Project<'a>,
    at: &'a Position,
    depth: usize,
    budget: usize,
}

impl Evaluator<'_> {
    /// Runs `evaluate` one level deeper and charges `cost` bytes. Beyond either limit, the value is
    /// left to Ansible.
    fn nested(
        &mut self,
        cost: usize,
        evaluate: impl FnOnce(&mut Self) -> Evaluation,
    ) -> Evaluation {
        if self.depth == MAX_DEPTH {
            return Err(NeedsAnsible);
        }
        self.budget = self.budget.checked_sub(cost + 1).ok_or(NeedsAnsible)?;

        self.depth += 1;
        let result = evaluate(self);
        self.depth -= 1;
        result
    }

    /// Evaluates every template within `node`.
    fn value(&mut self, node: &YamlNode, host: &str) -> Evaluation {
        self.nested(node.as_str().map_or(0, str::len), |this| {
            let value = match &node.value {
                YamlValue::Scalar { text, .. } if is_template(text) => {
                    this.template(text, host)?.value
                }
                YamlValue::Tagged(tag) if tag.starts_with("!vault") => return Err(NeedsAnsible),
                YamlValue::List(items) => {
                    let items = items.iter().map(|item| this.value(item, host));
                    YamlValue::List(items.collect::<Result<_, _>>()?)
                }
                YamlValue::Map(entries) => {
                    let entries = entries.iter().map(|(key, node)| {
                        this.value(node, host).map(|value| (key.clone(), value))
                    });
                    YamlValue::Map(entries.collect::<Result<_, _>>()?)
                }
                other => other.clone(),
            };
            Ok(YamlNode {
                at: node.at.clone(),
                value,
            })
        })
    }

    /// Substitutes each `{{ expression }}` in a string.
    fn template(&mut self, mut rest: &str, host: &str) -> Evaluation {
        if rest.contains("{%") || rest.contains("{#") {
            return Err(NeedsAnsible);
        }

        let mut output = String::new();
        while let Some((before, after)) = rest.split_once("{{") {
            output.push_str(before);
            rest = after;
            let value = self.expression(&mut rest, host);
            // Check the syntax before the value: an unsupported rest may handle an undefined value.
            expect(&mut rest, "}}")?;

            if output.is_empty() && rest.is_empty() {
                // A lone expression keeps its type.
                return value;
            }
            output.push_str(&text(value)?);
        }

        Ok(YamlNode::string(self.at, output + rest))
    }

    /// Consumes an expression from `rest`. Parsing continues after an undefined value, because
    /// `default` or unsupported syntax may follow.
    fn expression(&mut self, rest: &mut &str, host: &str) -> Evaluation {
        self.nested(0, |this| {
            let mut value = supported(this.operand(rest, host))?;
            while let Some(key) = this.subscript(rest, host)? {
                value = value.and_then(|value| select(value, key));
            }

            while eat(rest, "|") {
                value = match word(rest) {
                    "default" | "d" => {
                        expect(rest, "(")?;
                        let fallback = supported(this.expression(rest, host))?;
                        expect(rest, ")")?;
                        supported(value)?.or(fallback)
                    }
                    "lower" => {
                        text(value).map(|text| YamlNode::string(this.at, text.to_lowercase()))
                    }
                    "upper" => {
                        text(value).map(|text| YamlNode::string(this.at, text.to_uppercase()))
                    }
                    _ => return Err(NeedsAnsible),
                };
            }

            if eat(rest, "~") {
                let right = supported(this.expression(rest, host))?;
                return Ok(YamlNode::string(this.at, text(value)? + &text(right)?));
            }
            value
        })
    }

    /// Consumes a literal, a variable, `hostvars[HOST][NAME]` or `lookup('env', NAME)`.
    fn operand(&mut self, rest: &mut &str, host: &str) -> Evaluation {
        if let Some(literal) = quoted(rest) {
            return Ok(YamlNode::string(self.at, literal));
        }

        match word(rest) {
            "" => Err(NeedsAnsible),
            number if number.parse::<u64>().is_ok() => Ok(YamlNode::plain(self.at, number)),
            "true" | "True" => Ok(YamlNode::plain(self.at, "true")),
            "false" | "False" => Ok(YamlNode::plain(self.at, "false")),
            "omit" | "none" | "None" => Ok(YamlNode::null(self.at)),
            "hostvars" => {
                let other = self.subscript(rest, host)?.ok_or(NeedsAnsible)?;
                let name = self.subscript(rest, host)?.ok_or(NeedsAnsible)?;
                self.variable(&name, &other)
            }
            "lookup" => {
                expect(rest, "(")?;
                if !matches!(quoted(rest), Some("env" | "ansible.builtin.env")) {
                    return Err(NeedsAnsible);
                }
                expect(rest, ",")?;
                let name = quoted(rest).ok_or(NeedsAnsible)?;
                let value = self.project.config.env.get(name);
                expect(rest, ")")?;
                Ok(YamlNode::string(self.at, value.unwrap_or_default()))
            }
            name => self.variable(name, host),
        }
    }

    /// Consumes `.key` or `[key]`.
    fn subscript(&mut self, rest: &mut &str, host: &str) -> Result<Option<String>, Unresolved> {
        if eat(rest, ".") {
            return Ok(Some(word(rest).to_owned()));
        }
        if !eat(rest, "[") {
            return Ok(None);
        }

        let key = text(self.expression(rest, host)).map_err(|_| NeedsAnsible)?;
        expect(rest, "]")?;
        Ok(Some(key))
    }

    /// Evaluates a variable of `host`, or one of the special variables that need no Ansible.
    fn variable(&mut self, name: &str, host: &str) -> Evaluation {
        let entry = self.hosts.get(host).ok_or(NeedsAnsible)?;
        if let Some(node) = entry.vars.get(name) {
            return self.value(node, host);
        }

        let value = match name {
            "inventory_hostname" => host.to_owned(),
            "inventory_hostname_short" if host.parse::<std::net::IpAddr>().is_err() => {
                host.split('.').next().unwrap_or(host).to_owned()
            }
            "playbook_dir" => self.project.playbook_dir.display().to_string(),
            "inventory_dir" => {
                let file = entry.at.location().file;
                project::canonical(project::directory_of(&file))
                    .display()
                    .to_string()
            }
            // Ansible defines these itself.
            "groups" | "group_names" | "vars" => return Err(NeedsAnsible),
            _ if name.starts_with("ansible_") || name.starts_with("inventory_") => {
                return Err(NeedsAnsible);
            }
            _ => return Err(Undefined(name.to_owned())),
        };
        Ok(YamlNode::string(self.at, value))
    }
}

/// Fails only if the value needs Ansible, so that `?` keeps an undefined value for `default`.
fn supported(value: Evaluation) -> Result<Evaluation, Unresolved> {
    match value {
        Err(NeedsAnsible) => Err(NeedsAnsible),
        value => Ok(value),
    }
}

/// Looks up a key in a mapping, where the last duplicate wins, or an index in a list.
fn select(node: YamlNode, key: String) -> Evaluation {
    let found = match node.value {
        YamlValue::Map(entries) => entries
            .into_iter()
            .rfind(|(name, _)| name.text == key)
            .map(|(_, value)| value),
        YamlValue::List(items) => key.parse().ok().and_then(|n| items.into_iter().nth(n)),
        _ => return Err(NeedsAnsible),
    };
    found.ok_or(Undefined(key))
}

/// Converts to a string, unless YAML 1.1 would change the spelling, as for `010` or `yes`.
fn text(value: Evaluation) -> Result<String, Unresolved> {
    let node = value?;
    node.as_verbatim_str()
        .map(str::to_owned)
        .ok_or(NeedsAnsible)
}

/// Consumes `token` if it is next, and returns whether it was.
fn eat(rest: &mut &str, token: &str) -> bool {
    let after = rest.trim_start().strip_prefix(token);
    *rest = after.unwrap_or(rest);
    after.is_some()
}

/// Consumes `token`. Anything else is syntax that only Ansible supports.
fn expect(rest: &mut &str, token: &str) -> Result<(), Unresolved> {
    if eat(rest, token) {
        Ok(())
    } else {
        Err(NeedsAnsible)
    }
}

/// Consumes an identifier or number. The result is empty if neither is next.
fn word<'t>(rest: &mut &'t str) -> &'t str {
    let start = rest.trim_start();
    *rest = start.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
    &start[..start.len() - rest.len()]
}

/// Consumes a string literal without escapes.
fn quoted<'t>(rest: &mut &'t str) -> Option<&'t str> {
    let start = rest.trim_start();
    let split = |quote: char| start.strip_prefix(quote)?.split_once(quote);
    let (literal, after) = split('\'').or(split('"'))?;
    if literal.contains('\\') {
        return None;
    }

    *rest = after;
    Some(literal)
}
