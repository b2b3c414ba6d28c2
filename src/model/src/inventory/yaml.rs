//! Parses YAML into a tree that keeps source positions and duplicate keys, for error reporting.
//!
//! Custom tags are never evaluated, and alias expansion is bounded.

use std::{collections::HashMap, path::Path, sync::Arc};

use granit_parser::{Event, Marker, Parser, ScalarStyle, Tag};

use super::InventoryError;
use crate::FileLocation;

/// Limit on nodes created by aliases in one file, against "billion laughs" input.
const ALIAS_BUDGET: usize = 1_000_000;
/// Nesting limit, including expanded aliases.
const MAX_DEPTH: usize = 256;
/// The parser's anchor ID for a node that has no anchor.
const NO_ANCHOR: usize = 0;
const BOOLEANS: [&str; 6] = ["yes", "no", "on", "off", "true", "false"];

/// A [`FileLocation`] that is cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Position {
    file: Arc<Path>,
    line: u32,
    column: u32,
}

impl Position {
    /// Refers to the whole file.
    pub(crate) fn file(file: &Arc<Path>) -> Self {
        Self {
            file: Arc::clone(file),
            line: 0,
            column: 0,
        }
    }

    /// Refers to the start of a 1-based line.
    pub(crate) fn line(file: &Arc<Path>, line: u32) -> Self {
        Self {
            file: Arc::clone(file),
            line,
            column: 1,
        }
    }

    fn mark(file: &Arc<Path>, mark: &Marker) -> Self {
        let number = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        Self {
            file: Arc::clone(file),
            line: number(mark.line()),
            column: number(mark.col()).saturating_add(1),
        }
    }

    pub fn location(&self) -> FileLocation {
        FileLocation {
            file: self.file.to_path_buf(),
            line: self.line,
            column: self.column,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct YamlNode {
    pub at: Position,
    pub value: YamlValue,
}

impl YamlNode {
    pub(crate) fn string(at: &Position, text: impl Into<String>) -> Self {
        Self {
            at: at.clone(),
            value: YamlValue::Scalar {
                text: text.into(),
                plain: false,
            },
        }
    }

    /// Creates an unquoted scalar, such as a number or boolean.
    pub(crate) fn plain(at: &Position, text: impl Into<String>) -> Self {
        Self {
            at: at.clone(),
            value: YamlValue::Scalar {
                text: text.into(),
                plain: true,
            },
        }
    }

    pub(crate) fn null(at: &Position) -> Self {
        Self::plain(at, "")
    }

    pub(crate) fn map(at: &Position, entries: impl IntoIterator<Item = (YamlKey, Self)>) -> Self {
        Self {
            at: at.clone(),
            value: YamlValue::Map(entries.into_iter().collect()),
        }
    }

    /// Makes this node the value of a mapping entry.
    pub(crate) fn named(self, key: impl Into<String>) -> (YamlKey, Self) {
        let key = YamlKey {
            at: self.at.clone(),
            text: key.into(),
            plain: false,
        };
        (key, self)
    }

    /// Returns the text of a scalar that is not null.
    pub fn as_str(&self) -> Option<&str> {
        match &self.value {
            YamlValue::Scalar { text, .. } if !self.is_null() => Some(text),
            _ => None,
        }
    }

    pub fn is_null(&self) -> bool {
        matches!(&self.value, YamlValue::Scalar { text, plain: true }
            if matches!(text.as_str(), "" | "~" | "null" | "Null" | "NULL"))
    }

    /// Returns whether this is null or the empty string.
    pub(crate) fn is_unset(&self) -> bool {
        self.is_null() || self.as_str() == Some("")
    }

    /// Like [`Self::as_str`], unless Ansible may change the spelling, as for `010` or `yes`.
    pub(super) fn as_verbatim_str(&self) -> Option<&str> {
        if self.is_respelled() {
            return None;
        }
        self.as_str()
    }

    /// Returns whether Ansible may print this scalar differently from how it is written.
    fn is_respelled(&self) -> bool {
        let YamlValue::Scalar { text, plain: true } = &self.value else {
            return false;
        };
        if plain_type(text).is_none() {
            return false;
        }

        let is_canonical_integer = text
            .parse::<i64>()
            .is_ok_and(|number| number.to_string() == *text);
        !is_canonical_integer
    }
}

/// A YAML value. Scalars stay untyped until a variable is read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum YamlValue {
    Scalar {
        text: String,
        /// Unquoted, so it may denote a number, boolean or null.
        plain: bool,
    },
    List(Vec<YamlNode>),
    /// Entries in file order, including duplicates.
    Map(Vec<(YamlKey, YamlNode)>),
    /// A value with a custom tag such as `!vault`. Only the tag is kept.
    Tagged(String),
}

impl YamlValue {
    /// Represents a string that Ansible marks as `!unsafe`, which must never be evaluated.
    pub(crate) fn untemplated(text: &str) -> Self {
        if is_template(text) {
            return Self::Tagged("!unsafe".to_owned());
        }
        Self::Scalar {
            text: text.to_owned(),
            plain: false,
        }
    }
}

pub(crate) fn is_template(text: &str) -> bool {
    text.contains("{{") || text.contains("{%")
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct YamlKey {
    pub at: Position,
    pub text: String,
    pub(crate) plain: bool,
}

/// A sequence or mapping that is still being parsed.
struct OpenCollection {
    at: Position,
    anchor: usize,
    tag: Option<String>,
    items: Vec<YamlNode>,
    /// `None` for a sequence.
    map: Option<OpenMap>,
}

/// The entries parsed so far, and a key that is waiting for its value.
#[derive(Default)]
struct OpenMap {
    entries: Vec<(YamlKey, YamlNode)>,
    key: Option<YamlKey>,
}

/// Parses a single document. Returns `None` if the file has no content.
pub fn parse(file: &Arc<Path>, text: &str) -> Result<Option<YamlNode>, InventoryError> {
    let mut builder = TreeBuilder::default();
    for next in Parser::new_from_str(text) {
        let (event, span) = next.map_err(|error| {
            InventoryError::new(
                &Position::mark(file, error.marker()),
                format!("invalid YAML: {}", error.info()),
                "check the indentation, quotes and colons",
            )
        })?;
        builder.event(event, Position::mark(file, &span.start))?;
    }
    Ok(builder.root.filter(|root| !root.is_null()))
}

/// Assembles the parser's events into a tree.
#[derive(Default)]
struct TreeBuilder {
    /// The collections around the current event, outermost first.
    open: Vec<OpenCollection>,
    anchors: HashMap<usize, YamlNode>,
    /// How many nodes the aliases have created so far.
    alias_nodes: usize,
    root: Option<YamlNode>,
}

impl TreeBuilder {
    fn event(&mut self, event: Event<'_>, at: Position) -> Result<(), InventoryError> {
        match event {
            Event::DocumentStart(..) if self.root.is_some() => Err(InventoryError::new(
                &at,
                "multiple YAML documents in one file",
                "remove the `---` separator or split the file",
            )),
            Event::Scalar(text, style, anchor, tag) => {
                let value = match custom_tag(tag.as_deref()) {
                    Some(tag) => YamlValue::Tagged(tag),
                    None if tag
                        .as_deref()
                        .is_some_and(|tag| tag.original() == "!unsafe") =>
                    {
                        YamlValue::untemplated(&text)
                    }
                    None => YamlValue::Scalar {
                        text: text.into_owned(),
                        plain: style == ScalarStyle::Plain && tag.is_none(),
                    },
                };
                self.put(YamlNode { at, value }, anchor)
            }
            Event::SequenceStart(_, anchor, tag) => self.begin(at, anchor, tag.as_deref(), None),
            Event::MappingStart(_, anchor, tag) => {
                self.begin(at, anchor, tag.as_deref(), Some(OpenMap::default()))
            }
            Event::SequenceEnd | Event::MappingEnd => self.end(),
            Event::Alias(anchor) => self.alias(anchor, &at),
            _ => Ok(()),
        }
    }

    fn begin(
        &mut self,
        at: Position,
        anchor: usize,
        tag: Option<&Tag>,
        map: Option<OpenMap>,
    ) -> Result<(), InventoryError> {
        if self.open.len() >= MAX_DEPTH {
            return Err(too_deep(&at));
        }

        self.open.push(OpenCollection {
            at,
            anchor,
            tag: custom_tag(tag),
            items: Vec::new(),
            map,
        });
        Ok(())
    }

    fn end(&mut self) -> Result<(), InventoryError> {
        let Some(open) = self.open.pop() else {
            return Ok(());
        };

        let value = match (open.tag, open.map) {
            (Some(tag), _) => YamlValue::Tagged(tag),
            (None, Some(map)) => YamlValue::Map(resolve_merge_keys(map.entries)),
            (None, None) => YamlValue::List(open.items),
        };
        self.put(YamlNode { at: open.at, value }, open.anchor)
    }

    /// Inserts a copy of an anchored node, within the limits on size and depth.
    fn alias(&mut self, anchor: usize, at: &Position) -> Result<(), InventoryError> {
        // An anchor is recorded when its node is complete, so an alias inside that node finds none.
        let Some(node) = self.anchors.get(&anchor).cloned() else {
            return Err(InventoryError::new(
                at,
                "recursive YAML alias",
                "replace the alias with literal values",
            ));
        };

        let (count, depth) = measure(&node);
        self.alias_nodes += count;
        if self.alias_nodes > ALIAS_BUDGET || self.open.len() + depth > MAX_DEPTH {
            return Err(too_deep(at));
        }

        self.put(
            YamlNode {
                at: at.clone(),
                ..node
            },
            NO_ANCHOR,
        )
    }

    /// Adds a completed node to the innermost open collection.
    fn put(&mut self, node: YamlNode, anchor: usize) -> Result<(), InventoryError> {
        if anchor != NO_ANCHOR {
            self.anchors.insert(anchor, node.clone());
        }

        let Some(open) = self.open.last_mut() else {
            self.root = Some(node);
            return Ok(());
        };
        let Some(map) = &mut open.map else {
            open.items.push(node);
            return Ok(());
        };

        // The nodes of a mapping alternate between keys and values.
        if let Some(key) = map.key.take() {
            map.entries.push((key, node));
            return Ok(());
        }

        let YamlValue::Scalar { text, plain } = node.value else {
            return Err(InventoryError::new(
                &node.at,
                "a mapping key must be a scalar",
                "use a plain name as the key",
            ));
        };
        map.key = Some(YamlKey {
            at: node.at,
            text,
            plain,
        });
        Ok(())
    }
}

fn too_deep(at: &Position) -> InventoryError {
    InventoryError::new(
        at,
        "YAML nesting or alias expansion limit exceeded",
        "reduce the nesting, or replace aliases with literal values",
    )
}

/// Returns the tag unless it leaves the value readable, like `!!str` and Ansible's `!unsafe`.
fn custom_tag(tag: Option<&Tag>) -> Option<String> {
    tag.filter(|tag| tag.is_custom())
        .map(Tag::original)
        .filter(|tag| tag != "!unsafe" && tag != "!")
}

/// Returns the node count and nesting depth.
fn measure(node: &YamlNode) -> (usize, usize) {
    let children: &mut dyn Iterator<Item = &YamlNode> = match &node.value {
        YamlValue::List(items) => &mut items.iter(),
        YamlValue::Map(entries) => &mut entries.iter().map(|(_, node)| node),
        YamlValue::Scalar { .. } | YamlValue::Tagged(_) => return (1, 1),
    };

    let mut count = 1;
    let mut depth = 1;
    for (child_count, child_depth) in children.map(measure) {
        count += child_count;
        depth = depth.max(child_depth + 1);
    }
    (count, depth)
}

/// Resolves `<<` as Ansible does: explicit keys win, then later `<<` entries, then earlier items
/// within one list.
fn resolve_merge_keys(entries: Vec<(YamlKey, YamlNode)>) -> Vec<(YamlKey, YamlNode)> {
    let is_merge = |key: &YamlKey| key.plain && key.text == "<<";
    if !entries.iter().any(|(key, _)| is_merge(key)) {
        return entries;
    }

    let (merges, mut resolved): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|(key, _)| is_merge(key));
    let sources = merges
        .into_iter()
        .rev()
        .flat_map(|(_, node)| match node.value {
            YamlValue::List(items) => items,
            _ => vec![node],
        });

    for source in sources {
        if let YamlValue::Map(inherited) = source.value {
            for (key, node) in inherited {
                if !resolved.iter().any(|(known, _)| known.text == key.text) {
                    resolved.push((key, node));
                }
            }
        }
    }
    resolved
}

/// A non-string type that YAML infers for an unquoted scalar.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum ImplicitType {
    Boolean,
    Null,
    Number,
}

/// Returns the type that YAML 1.1, which Ansible uses, gives this key, unless it is a string.
pub(crate) fn implicit_type(key: &YamlKey) -> Option<ImplicitType> {
    if !key.plain {
        return None;
    }
    plain_type(&key.text)
}

/// Returns the type that YAML 1.1 may give an unquoted scalar, unless it is a string.
fn plain_type(text: &str) -> Option<ImplicitType> {
    let lower = text.to_ascii_lowercase();
    if BOOLEANS.contains(&lower.as_str()) {
        return Some(ImplicitType::Boolean);
    }
    if matches!(lower.as_str(), "" | "~" | "null") {
        return Some(ImplicitType::Null);
    }

    let number = lower.trim_start_matches(['-', '+']);
    let is_hex = number.starts_with("0x") && number[2..].bytes().all(|b| b.is_ascii_hexdigit());
    // This includes `1_000` and the base-60 `12:30`, but not `10.0.0.5` or `2001::1`.
    let is_numeric = number.starts_with(|c: char| c.is_ascii_digit())
        && number
            .bytes()
            .all(|b| b.is_ascii_digit() || b"_.:".contains(&b))
        && !number.contains("::")
        && number.bytes().filter(|b| *b == b'.').count() < 2;
    (is_hex || is_numeric).then_some(ImplicitType::Number)
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use super::{Position, *};

    fn key(text: &str, plain: bool) -> YamlKey {
        YamlKey {
            at: Position::file(&Arc::from(Path::new("x"))),
            text: text.to_owned(),
            plain,
        }
    }

    #[test]
    fn boolean_names_require_quotes() {
        for text in ["no", "NO", "On", "off", "true"] {
            assert!(implicit_type(&key(text, true)).is_some(), "{text}");
            assert!(implicit_type(&key(text, false)).is_none(), "{text}");
        }
    }

    #[test]
    fn numeric_names_require_quotes() {
        for text in ["12", "1_000", "0x1f", "1.5", "~", "12:30", "-7"] {
            assert!(implicit_type(&key(text, true)).is_some(), "{text}");
            assert!(implicit_type(&key(text, false)).is_none(), "{text}");
        }
        for text in ["s01", "10.0.0.5", "nodes", "0xen", "1a"] {
            assert!(implicit_type(&key(text, true)).is_none(), "{text}");
        }
    }
}
