//! Numbers agree across screens.

use std::collections::BTreeMap;

use pooldeck::status::FleetStatus;

use super::{driver::Driver, fixture};

/// Returns the screen after pressing `keys`.
pub fn screen(keys: &str) -> Vec<String> {
    let mut driver = Driver::new();
    driver.press(keys);
    lines(&driver)
}

/// Renders at a size that avoids truncation.
pub fn lines(driver: &Driver) -> Vec<String> {
    let text = driver.text_at(160, 70);
    text.lines().map(str::to_owned).collect()
}

pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Parses a table as row name → heading → cell. A cell is the word that overlaps its heading.
pub fn table(lines: &[String], first: &str) -> BTreeMap<String, BTreeMap<String, String>> {
    let top = lines
        .iter()
        .position(|line| line.trim_start().starts_with(first))
        .unwrap();
    let spans = |line: &str| {
        let mut found: Vec<(usize, usize, String)> = Vec::new();
        for (x, c) in line.chars().enumerate().filter(|(_, c)| !c.is_whitespace()) {
            match found.last_mut() {
                Some((_, end, word)) if *end == x => {
                    *end = x + 1;
                    word.push(c);
                }
                _ => found.push((x, x + 1, c.to_string())),
            }
        }
        found
    };
    let mut heads = spans(&lines[top]);
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for (_, _, head) in &mut heads {
        // Number duplicate headings, such as `used` for CPUs and memory.
        let n = seen.entry(head.clone()).or_default();
        *n += 1;
        if *n > 1 {
            head.push_str(&n.to_string());
        }
    }
    let mut rows = BTreeMap::new();
    // Skip group headings.
    let is_group = |line: &&String| line.ends_with(" servers") || line.ends_with(" server");
    for line in lines[top + 1..].iter().filter(|line| !is_group(line)) {
        let cells = spans(line);
        let is_name =
            |word: &str| word.len() > 2 && word.starts_with(|c: char| c.is_ascii_alphanumeric());
        let Some((_, _, name)) = cells.iter().find(|(_, _, word)| is_name(word)) else {
            break;
        };
        let mut row = BTreeMap::new();
        for (from, to, head) in &heads {
            let under = cells.iter().find(|(x, end, _)| x < to && from < end);
            if let Some((_, _, word)) = under {
                row.insert(head.clone(), word.trim_end_matches(['!', '?']).to_owned());
            }
        }
        rows.insert(name.clone(), row);
    }
    rows
}

/// Returns the number that follows `word`.
pub fn after(line: &str, word: &str) -> String {
    let words = words(line);
    let at = words
        .iter()
        .position(|it| *it == word)
        .unwrap_or_else(|| panic!("no `{word}` in {line}"));
    words[at + 1]
        .trim_matches(|c: char| !c.is_ascii_digit() && c != '.')
        .to_owned()
}

/// Returns the first line that starts with `first`.
pub fn line<'a>(lines: &'a [String], first: &str) -> &'a str {
    let found = lines
        .iter()
        .find(|line| line.trim_start().starts_with(first));
    found.unwrap_or_else(|| panic!("no line `{first}` in {}", lines.join("\n")))
}

/// Fixture pools in display order.
pub const POOLS: [&str; 3] = ["batch", "lab", "web"];

/// Returns the keys that select `pool` on the home screen.
fn to(pool: &str) -> String {
    "j ".repeat(POOLS.iter().position(|it| *it == pool).unwrap())
}

#[test]
fn pool_totals_match_across_screens() {
    let home = table(&screen(""), "POOL");
    for pool in POOLS {
        let (row, own) = (&home[pool], screen(&format!("{}Enter", to(pool))));
        for (label, suffix) in [("CPUs", ""), ("GiB", "2")] {
            for word in ["used", "req", "max", "hw"] {
                let shown = &row[&format!("{word}{suffix}")];
                assert_eq!(
                    &after(line(&own, label), word),
                    shown,
                    "{pool} {label} {word}"
                );
            }
        }
        let nodes = words(line(&own, "nodes"));
        assert_eq!(row["CTRL"], format!("{}/{}", nodes[2], nodes[4]), "{pool}");
        assert_eq!(row["WORK"], format!("{}/{}", nodes[7], nodes[9]), "{pool}");

        let dialog = screen(&format!("{}R", to(pool)));
        if pool == "batch" {
            continue; // A run works on it.
        }
        assert_eq!(words(line(&dialog, "CPUs"))[1], row["hw"], "{pool}");
        assert_eq!(words(line(&dialog, "memory GiB"))[2], row["hw2"], "{pool}");
        let workers = row["WORK"].split_once('/').unwrap().1;
        assert_eq!(words(line(&dialog, "workers"))[1], workers, "{pool}");
    }
}

#[test]
fn preview_matches_home_and_dialog() {
    let home = table(&screen(""), "POOL");
    let preview = screen("j j R 1 1 2 Enter");
    let (cpus, gib) = (
        words(line(&preview, "CPUs total")),
        words(line(&preview, "GiB total")),
    );
    assert_eq!(
        (cpus[2], gib[2]),
        (home["web"]["hw"].as_str(), home["web"]["hw2"].as_str())
    );
    let dialog = screen("j j R 1 1 2");
    assert!(
        line(&dialog, "CPUs").contains(cpus[3]) && line(&dialog, "memory GiB").contains(gib[3])
    );
}

#[test]
fn server_numbers_match_across_screens() {
    let servers = table(&screen("2"), "SERVER");
    let mut compared = 0;
    for pool in POOLS {
        let own = table(&screen(&format!("{}Enter", to(pool))), "SERVER");
        for (name, row) in &own {
            for head in ["CPUs", "LOAD", "GiB", "USED", "ROLE"] {
                assert_eq!(row[head], servers[name][head], "{name} {head} in {pool}");
                compared += 1;
            }
        }
    }
    assert!(compared > 80, "{compared} numbers were compared");
    let dialog = table(&screen("j j R 1 1 2"), "SERVER");
    for (name, row) in dialog
        .iter()
        .filter(|(name, _)| servers.contains_key(*name))
    {
        for head in ["CPUs", "GiB"] {
            assert_eq!(
                row.get(head),
                servers[name].get(head),
                "{name} {head} in the dialog"
            );
        }
    }
    for name in ["s04", "s18", "s20", "s23"] {
        let mut driver = Driver::new();
        driver.press("2 /");
        driver.type_text(name);
        driver.press("Enter Enter");
        let detail = lines(&driver);
        let hardware = words(line(&detail, "hardware"));
        assert_eq!(hardware[1], servers[name]["CPUs"], "{name}");
        assert_eq!(hardware[hardware.len() - 2], servers[name]["GiB"], "{name}");
        let now = line(&detail, "usage ");
        assert_eq!(after(now, "load"), servers[name]["LOAD"], "{name}");
        assert_eq!(words(now)[3], servers[name]["USED"], "{name}");
    }
}

#[test]
fn pool_capacity_is_sum_of_workers() {
    let home = table(&screen(""), "POOL");
    for pool in POOLS {
        let own = table(&screen(&format!("{}Enter", to(pool))), "SERVER");
        let workers = || own.values().filter(|row| row["ROLE"] == "worker");
        let sum = |head: &str| {
            workers()
                .map(|row| row[head].parse::<u64>().unwrap())
                .sum::<u64>()
        };
        assert_eq!(sum("CPUs").to_string(), home[pool]["hw"], "{pool}");
        assert_eq!(sum("GiB").to_string(), home[pool]["hw2"], "{pool}");
        assert_eq!(
            workers().count().to_string(),
            home[pool]["WORK"].split_once('/').unwrap().1
        );
    }
}

#[test]
fn spare_counts_match_across_screens() {
    let home = screen("");
    let spare = after(line(&home, "spare"), "spare");
    let mut driver = Driver::new();
    driver.press("2 / s p a r e Enter");
    let listed = table(&lines(&driver), "SERVER");
    assert_eq!(listed.len().to_string(), spare, "{}", driver.text());
    let sum = |head: &str| {
        listed
            .values()
            .map(|row| row[head].parse::<u64>().unwrap())
            .sum::<u64>()
    };
    let hw = words(line(&home, "spare"))[6..]
        .iter()
        .filter(|it| **it != "-")
        .copied()
        .collect::<Vec<_>>();
    assert_eq!(
        hw,
        [sum("CPUs").to_string(), sum("GiB").to_string()],
        "{}",
        home.join("\n")
    );

    let out = line(&home, "not usable").split(", ").count().to_string();
    for keys in ["j j R", "A j Enter"] {
        let dialog = screen(keys);
        let title = &dialog[1];
        assert_eq!(after(title, "spare"), spare, "{title}");
        assert_eq!(after(title, "usable"), out, "{title}");
        let rows = dialog
            .iter()
            .filter(|line| words(line).contains(&"spare") && line.contains('['))
            .count();
        assert_eq!(rows.to_string(), spare, "{}", dialog.join("\n"));
    }

    // One spare is too few for a first pool, so onboarding shows the counts instead.
    let mut snapshot = fixture::world().snapshot;
    snapshot.fleet.pools.clear();
    snapshot
        .fleet
        .servers
        .retain(|name, _| ["s17", "s18", "s23"].contains(&name.as_str()));
    let mut driver = Driver::new();
    driver.see(FleetStatus::new(snapshot, fixture::now()));
    let first = lines(&driver);
    let summary = first
        .iter()
        .find(|line| line.contains("a pool needs"))
        .unwrap();
    assert_eq!(
        after(summary, "spare"),
        after(line(&first, "spare "), "spare"),
        "{summary}"
    );
    assert_eq!(after(summary, "usable"), "2", "{summary}");
}

#[test]
fn header_counts_match_rows() {
    let home = screen("");
    let alerts = after(line(&home, "ALERTS"), "ALERTS");
    let running = after(line(&home, "RUNNING"), "RUNNING");
    let from = home
        .iter()
        .position(|line| line.starts_with("ALERTS"))
        .unwrap();
    let listed = home[from + 1..]
        .iter()
        .take_while(|line| !line.is_empty())
        .count();
    assert_eq!(listed.to_string(), alerts);
    let runs = screen("3");
    let open = runs.iter().filter(|line| line.starts_with('◐')).count();
    assert_eq!(open.to_string(), running, "{}", runs.join("\n"));

    let servers = screen("2");
    let (offered, all) = (words(&servers[0])[3], words(&servers[0])[5]);
    let rows = table(&servers, "SERVER");
    assert_eq!(rows.len().to_string(), all);
    let taken = rows.values().filter(|row| {
        row.get("STATE")
            .is_some_and(|state| !state.starts_with("disabled"))
    });
    assert_eq!(taken.count().to_string(), offered, "{}", servers.join("\n"));
    assert_eq!(words(&home[0])[3], offered);
}
