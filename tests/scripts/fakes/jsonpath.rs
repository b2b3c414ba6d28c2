//! The part of kubectl's `-o jsonpath` that the scripts use.
//!
//! Its dialect has templates and `range`, which RFC 9535 libraries lack. See
//! <https://kubernetes.io/docs/reference/kubectl/jsonpath/>.

use serde_json::Value;

use crate::harness::BYTE_FF;

/// Renders a template. Several results of one expression are joined with spaces.
pub(super) fn render(template: &str, value: &Value) -> String {
    let mut output = String::new();
    let mut rest = template;
    while let Some((text, tail)) = rest.split_once('{') {
        output += text;
        let expression;
        (expression, rest) = tail.split_once('}').unwrap();
        if let Some(path) = expression.strip_prefix("range ") {
            let body;
            (body, rest) = split_at_end(rest);
            output.extend(select(path, value).iter().map(|item| render(body, item)));
        } else if expression == r#""\xff""# {
            output.push(BYTE_FF);
        } else if expression.starts_with('"') {
            output += &serde_json::from_str::<String>(expression).unwrap();
        } else {
            let results: Vec<_> = select(expression, value).into_iter().map(text_of).collect();
            output += &results.join(" ");
        }
    }
    output + rest
}

/// Returns a string without its quotes, and anything else as JSON.
fn text_of(value: &Value) -> String {
    (value.as_str()).map_or_else(|| value.to_string(), str::to_owned)
}

/// Splits the text after a `{range}` at the matching `{end}`.
fn split_at_end(text: &str) -> (&str, &str) {
    let mut ends = text.match_indices("{end}").enumerate();
    let matching = ends.find(|(closed, (at, _))| text[..*at].matches("{range ").count() == *closed);
    let (_, (at, end)) = matching.unwrap();
    (&text[..at], &text[at + end.len()..])
}

/// Evaluates a path of `.KEY`, `[INDEX]`, `[-1:]`, `[*]`, `[?(@PATH)]` and `[?(@PATH=="TEXT")]`.
fn select<'a>(path: &str, value: &'a Value) -> Vec<&'a Value> {
    let (children, rest): (Vec<_>, _) = if let Some(tail) = path.strip_prefix("[?(@") {
        let (filter, rest) = tail.split_once(")]").unwrap();
        let matches = |item: &&Value| match filter.split_once("==") {
            Some((field, wanted)) => {
                let wanted = wanted.trim_matches(['"', '\'']);
                select(field, item).into_iter().map(text_of).eq([wanted])
            }
            None => !select(filter, item).is_empty(),
        };
        let items = value.as_array().into_iter().flatten();
        (items.filter(matches).collect(), rest)
    } else if let Some(rest) = path.strip_prefix("[-1:]") {
        let last = value.as_array().and_then(|items| items.last());
        (last.into_iter().collect(), rest)
    } else if let Some(tail) = path.strip_prefix('[') {
        let (index, rest) = tail.split_once(']').unwrap();
        let items = value.as_array().into_iter().flatten().enumerate();
        let items = items.filter(|(position, _)| index == "*" || index.parse() == Ok(*position));
        (items.map(|(_, item)| item).collect(), rest)
    } else if let Some(tail) = path.strip_prefix('.') {
        let mut ends = tail.match_indices(['.', '[']).map(|(at, _)| at);
        let end = ends.find(|at| !tail[..*at].ends_with('\\'));
        let (key, rest) = tail.split_at(end.unwrap_or(tail.len()));
        (value.get(key.replace('\\', "")).into_iter().collect(), rest)
    } else {
        assert!(path.is_empty() || path == "@", "unsupported path `{path}`");
        return vec![value];
    };
    let children = children.into_iter();
    children.flat_map(|child| select(rest, child)).collect()
}

#[test]
fn renders_like_kubectl() {
    let list = serde_json::json!({"items": [
        {"name": "a", "labels": {"k8s.io/x": "y"}, "parts": [{"type": "A", "ok": true}, {"type": "B", "ok": false}]},
        {"name": "b"},
    ]});
    for (template, expected) in [
        ("{.items[*].name}/{.missing}", "a b/"),
        (r"{.items[0].labels.k8s\.io/x}", "y"),
        (r#"{.items[0].parts[?(@.type=="B")].ok}"#, "false"),
        (
            r#"{range .items[*]}{.name}:{range .parts[*]}{.type},{end}{"\n"}{end}."#,
            "a:A,B,\nb:\n.",
        ),
    ] {
        assert_eq!(render(template, &list), expected);
    }
}
