//! Totals match the displayed rows.

use std::collections::BTreeSet;

use super::{
    driver::Driver,
    fixture,
    numbers::{after, line, lines, screen, table, words},
    onboarding,
};

/// The number before a word: `24 CPUs`, `94 GiB`.
fn before(line: &str, word: &str) -> u64 {
    let words = words(line);
    let is_it = |it: &str| it.trim_end_matches(',') == word;
    let at = words.iter().position(|it| is_it(it));
    let at = at.unwrap_or_else(|| panic!("no `{word}` in {line}"));
    words[at - 1].parse().unwrap()
}

/// Returns the count, CPUs and GiB of the named rows in the server table.
fn sum(lines: &[String], names: &BTreeSet<String>) -> (u64, u64, u64) {
    let rows = table(lines, "SERVER");
    let of = |head: &str| {
        let cells = names.iter().map(|name| &rows[name][head]);
        cells.map(|cell| cell.parse::<u64>().unwrap()).sum()
    };
    (names.len().try_into().unwrap(), of("CPUs"), of("GiB"))
}

/// Returns the servers whose row starts with `mark`.
fn rows_with(lines: &[String], mark: &str) -> BTreeSet<String> {
    let marked = lines.iter().filter_map(|line| line.strip_prefix(mark));
    marked.map(|row| words(row)[0].to_owned()).collect()
}

#[test]
fn marked_total_matches_rows() {
    let mut driver = Driver::new();
    driver.press("2 Space j j j j j Space j j j j j j j j Space");
    let list = lines(&driver);
    let marked = rows_with(&list, "*");
    let plain: Vec<String> = list.iter().map(|row| row.replacen('*', " ", 1)).collect();
    let summary = line(&list, "marked ");
    let shown = (
        after(summary, "marked").parse().unwrap(),
        before(summary, "CPUs"),
        before(summary, "GiB"),
    );
    assert_eq!(shown, sum(&plain, &marked), "{summary}");
    assert_eq!(marked.len(), 3, "{summary}");
}

#[test]
fn onboarding_totals_match_rows() {
    let mut driver = Driver::on(onboarding::model());
    driver.press("* j j Space");
    let list = lines(&driver);
    let summary = line(&list, &format!("{} ticked", rows_with(&list, "[x]").len()));
    let shown = (
        before(summary, "ticked:"),
        before(summary, "CPUs"),
        before(summary, "GiB"),
    );
    assert_eq!(shown, sum(&list, &rows_with(&list, "[x]")), "{summary}");

    let free = rows_with(&list, "[x]").len() + rows_with(&list, "[ ]").len();
    assert_eq!(
        before(summary, "free"),
        u64::try_from(free).unwrap(),
        "{summary}"
    );
    let found = |what: &str| list.iter().filter(|row| row.contains(what)).count();
    assert!(
        summary.contains(&format!("{} in use", found(" in use: "))),
        "{summary}"
    );
    assert!(
        summary.contains(&format!("{} foreign", found(" foreign: "))),
        "{summary}"
    );

    let left = line(
        &list,
        &format!("{} to do", fixture::world().servers.len() - free - 2),
    );
    let parts = [
        found(" key unknown "),
        found(" refused "),
        found(" not tried ") + found(" timeout "),
    ];
    let [keys, sudo, unseen] = parts;
    assert!(
        left.contains(&format!(
            "{keys} host key, {sudo} sudo, {unseen} not probed"
        )),
        "{left}"
    );
}

#[test]
fn resize_result_matches_selection() {
    let home = table(&screen(""), "POOL");
    for keys in ["j j R", "j j R 7 2", "j j R 1 2 0"] {
        let dialog = screen(keys);
        let (_, cpus, gib) = sum(&dialog, &rows_with(&dialog, "[x]"));
        let total = |first: &str| {
            words(line(&dialog, first).split(']').nth(1).unwrap())[0]
                .parse()
                .unwrap()
        };
        assert_eq!(
            (total("CPUs"), total("memory GiB")),
            (cpus, gib),
            "{}",
            dialog.join("\n")
        );
        let now: u64 = home["web"]["hw"].parse().unwrap();
        let workers = line(&dialog, "workers");
        if workers.contains(" go") {
            assert_eq!(now - before(workers, "CPUs"), cpus, "{workers}");
        }
        if workers.contains(" come") {
            assert_eq!(now + before(workers, "CPUs"), cpus, "{workers}");
        }
    }
}

#[test]
fn run_progress_matches_across_screens() {
    let (home, runs, own) = (screen(""), screen("3"), screen("3 Enter"));
    let at_home = line(&home, "◐ grow batch");
    let listed = line(&runs, "◐");
    let title = line(&own, "◐ grow batch");
    let steps = |text: &str| {
        let words = words(text);
        let at = words.iter().rposition(|it| *it == "of").unwrap();
        format!("{} of {}", words[at - 1], words[at + 1])
    };
    assert_eq!(
        (steps(at_home), steps(listed)),
        (steps(title), steps(title))
    );
    let left = |text: &str| {
        let end = text
            .find(" min left")
            .unwrap_or_else(|| panic!("no time in {text}"));
        words(&text[..end]).pop().unwrap().to_owned()
    };
    assert_eq!((left(at_home), left(listed)), (left(title), left(title)));
    assert_eq!(words(listed)[1], after(title, "run"), "{title}");

    // The home screen already counts the joining servers.
    let planned = line(&own, "planned:");
    let batch = &table(&home, "POOL")["batch"];
    assert_eq!(
        before(planned, "CPUs").to_string(),
        batch["hw"],
        "{planned}"
    );
    assert_eq!(
        before(planned, "GiB").to_string(),
        batch["hw2"],
        "{planned}"
    );

    let ended = (line(&home, "✓ grow web"), line(&runs, "✓"));
    let how = |text: &str| text.split_once("succeeded, ").unwrap().1.to_owned();
    assert_eq!(how(ended.0), how(ended.1));
}
