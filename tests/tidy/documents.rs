//! Every link in the documents must resolve, and every command in them must parse.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use clap::error::ErrorKind;
use pooldeck::cli::Cli;
use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};
use regex::Regex;

use super::{
    assert_none,
    rules::{Files, read},
    sample,
    suggestions::invalid_mentions,
};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn documents() -> Files {
    let mut documents = read("docs", &["md"]);
    documents.extend(read("assets", &["md"]));
    documents.extend(sample("README.md", include_str!("../../README.md")));
    documents
}

/// The parts of a Markdown document that can be wrong.
#[derive(Default)]
struct Outline {
    /// The destinations of its links and images.
    links: Vec<String>,
    /// The anchors of its headings.
    anchors: BTreeSet<String>,
    /// The command lines in its `sh` and `console` blocks.
    command_lines: Vec<String>,
}

impl Outline {
    fn parse(markdown: &str) -> Self {
        let mut outline = Self::default();
        // The text of the current heading or code block.
        let mut text = String::new();
        let mut language = String::new();

        for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    outline.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(name))) => {
                    language = name.into_string();
                    text.clear();
                }
                Event::Text(part) | Event::Code(part) => text.push_str(&part),
                Event::End(TagEnd::Heading(_)) => {
                    outline.anchors.insert(anchor(&text));
                }
                Event::End(TagEnd::CodeBlock) => {
                    let language = std::mem::take(&mut language);
                    outline
                        .command_lines
                        .extend(command_lines(&language, &text));
                }
                _ => {}
            }
        }
        outline
    }
}

/// Returns the anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|character| character.is_alphanumeric() || "-_".contains(character));
    anchor
}

/// Returns the command lines of a code block. In a `console` block, the other lines are output.
fn command_lines(language: &str, block: &str) -> Vec<String> {
    let block = block.replace("\\\n", " ");
    match language {
        "sh" => block.lines().map(str::to_owned).collect(),
        "console" => block
            .lines()
            .filter_map(|line| line.strip_prefix("$ "))
            .map(str::to_owned)
            .collect(),
        _ => Vec::new(),
    }
}

/// Resolves a relative link to a path in the repository, and an anchor that may be empty.
///
/// For example, `../support.md#limits` in `docs/guides/a.md` gives `docs/support.md` and `limits`.
fn resolve<'a>(document: &str, link: &'a str) -> (PathBuf, &'a str) {
    let (relative, anchor) = link.split_once('#').unwrap_or((link, ""));
    let mut path = PathBuf::from(document);
    if relative.is_empty() {
        return (path, anchor);
    }

    path.pop();
    for component in relative.split('/') {
        if component == ".." {
            path.pop();
        } else {
            path.push(component);
        }
    }
    (path, anchor)
}

/// Returns whether the file and the heading exist to which `link` in `document` refers.
fn resolves(documents: &Files, document: &str, link: &str) -> bool {
    let (path, anchor) = resolve(document, link);
    match documents.get(path.to_str().unwrap()) {
        Some(target) => anchor.is_empty() || Outline::parse(target).anchors.contains(anchor),
        None => root().join(path).exists(),
    }
}

fn broken_links(documents: &Files) -> Vec<String> {
    let mut violations = Vec::new();
    for (document, markdown) in documents {
        let links = Outline::parse(markdown).links;
        for link in links.iter().filter(|link| !link.contains("://")) {
            if !resolves(documents, document, link) {
                violations.push(format!("{document}: broken link {link}"));
            }
        }
    }
    violations
}

/// Returns the arguments of each call of pooldeck in a shell command line.
fn invocations(line: &str) -> Vec<Vec<String>> {
    // A call starts a command, perhaps after variables or sudo. It ends at an unquoted operator.
    let call = Regex::new(concat!(
        r"(?:^|\$\(|[|;&] )(?:sudo (?:-u \w+ )?|\w+=\S+ )*",
        r#"(pooldeck(?: +(?:'[^']*'|"[^"]*"|[^ '"|;&<>)#])+)*)"#,
    ))
    .unwrap();

    // The number of a redirected descriptor is not an argument.
    let line = line.replace(" 2>", " >");

    let mut invocations = Vec::new();
    for found in call.captures_iter(&line) {
        let words = shlex::split(&found[1]).unwrap();
        let nested: Vec<_> = words
            .iter()
            .filter(|word| word.contains("$("))
            .flat_map(|word| self::invocations(word))
            .collect();
        invocations.push(words);
        invocations.extend(nested);
    }
    invocations
}

/// Returns the calls of pooldeck that its parser rejects, and how many calls there are.
fn invalid_commands(documents: &Files) -> (Vec<String>, usize) {
    let (mut violations, mut count) = (Vec::new(), 0);
    for (document, markdown) in documents {
        let lines = Outline::parse(markdown).command_lines;
        for words in lines.iter().flat_map(|line| invocations(line)) {
            count += 1;
            let Err(error) = Cli::try_parse_from(&words) else {
                continue;
            };

            // Only the shell knows the value of an expansion.
            let has_expansion = words.iter().any(|word| word.contains('$'));
            let is_accepted = match error.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
                ErrorKind::ValueValidation => has_expansion,
                _ => false,
            };
            if !is_accepted {
                violations.push(format!("{document}: `{}`: {error}", words.join(" ")));
            }
        }
    }
    (violations, count)
}

#[test]
fn every_link_resolves() {
    let markdown = "# Back `up`, now\n[a](#back-up-now) [b](../LICENSE) [c](#restore) ![d](b.png)";
    assert_eq!(
        broken_links(&sample("docs/a.md", markdown)),
        [
            "docs/a.md: broken link #restore",
            "docs/a.md: broken link b.png"
        ]
    );

    assert_none(&broken_links(&documents()));
}

#[test]
fn index_lists_every_document() {
    let documents = documents();
    let links = Outline::parse(&documents["docs/README.md"]).links;
    let listed: BTreeSet<_> = links
        .iter()
        .map(|link| resolve("docs/README.md", link).0)
        .collect();

    let unlisted: Vec<_> = read("docs", &["md"])
        .into_keys()
        .filter(|path| path != "docs/README.md" && !listed.contains(Path::new(path)))
        .collect();
    assert_none(&unlisted);
}

#[test]
fn every_document_that_the_source_names_exists() {
    // Other projects' documents are named by URL, or with the project's name before them.
    let mention = Regex::new(r"[^/\w](docs/(?:guides|reference)/[\w-]+\.md(?:#[\w-]+)?)").unwrap();
    let mut sources = read("src", &["rs"]);
    sources.extend(read("assets", &["sh", "yaml", "service"]));
    sources.extend(read("inventory", &["yaml"]));

    let documents = documents();
    let mut violations = Vec::new();
    for (path, text) in &sources {
        for found in mention.captures_iter(text) {
            if !resolves(&documents, "README.md", &found[1]) {
                violations.push(format!("{path}: {} does not exist", &found[1]));
            }
        }
    }
    assert_none(&violations);
}

#[test]
fn every_documented_command_parses() {
    let markdown = r#"```sh
pooldeck pool list -o json | jq . # pooldeck has no such command
sudo -u pooldeck pooldeck pool grow
pooldeck pool set web --backup-recipient "$(pooldeck pool create-backup-key)"
```
```console
$ pooldeck pool resize web --cores many
pooldeck prints this line
```"#;
    let (violations, count) = invalid_commands(&sample("docs/a.md", markdown));
    assert_eq!((violations.len(), count), (3, 5), "{violations:#?}");

    // The generated reference has its own test, and the changelog names commands that are gone.
    let mut documents = documents();
    documents.remove("docs/reference/cli.md");
    documents.remove("docs/CHANGELOG.md");
    let (violations, count) = invalid_commands(&documents);
    assert_none(&violations);
    assert!(count > 100, "only {count} commands were found");
    assert_none(&invalid_mentions(&documents));
}
