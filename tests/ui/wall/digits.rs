//! The wall's large digits match the dashboard.

use pooldeck::wall::draw::font;
use ratatui::{buffer::Buffer, layout::Rect, style::Style};

use super::{model_with, text, view};
use crate::tui::numbers::{POOLS, after, line, screen, table, words};

/// Extracts the pixels of each large glyph between two columns.
fn letters(lines: &[Vec<char>], from: usize, to: usize) -> Vec<Vec<bool>> {
    let block = |x: usize, y: usize| lines[y].get(x) == Some(&'█');
    let drawn = |x: &usize| (0..5).any(|y| block(*x, y));
    let Some(last) = (from..to).rev().find(drawn) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    let mut end = last + 1;
    while from + 3 <= end && (end - 3..end).any(|x| drawn(&x)) {
        let cells = (0..5).flat_map(|y| (end - 3..end).map(move |x| (x, y)));
        found.push(cells.map(|(x, y)| block(x, y)).collect());
        end = end.saturating_sub(4);
    }
    found.reverse();
    found
}

/// Decodes the large digits between two columns.
fn read(lines: &[Vec<char>], from: usize, to: usize) -> u64 {
    let area = Rect::new(0, 0, 39, 5);
    let mut buffer = Buffer::empty(area);
    font::write(&mut buffer, area, "0123456789", 1, Style::new());
    let symbols: Vec<char> = buffer
        .content
        .iter()
        .map(|cell| cell.symbol().chars().next().unwrap())
        .collect();
    let known: Vec<Vec<char>> = symbols.chunks(39).map(<[char]>::to_vec).collect();
    let known = letters(&known, 0, 39);
    let digits = letters(lines, from, to).into_iter().map(|letter| {
        let digit = known.iter().position(|it| *it == letter);
        u64::try_from(digit.unwrap_or_else(|| panic!("no digit: {letter:?}"))).unwrap()
    });
    digits.reduce(|number, digit| 10 * number + digit).unwrap()
}

#[test]
fn large_digits_match_the_dashboard() {
    let home = table(&screen(""), "POOL");
    let wall = text(&model_with(view()), 80, 24);
    let lines: Vec<Vec<char>> = wall.lines().map(|line| line.chars().collect()).collect();
    let heads = wall
        .lines()
        .position(|line| line.starts_with("CPU %"))
        .unwrap();
    let mut starts: Vec<usize> = wall
        .lines()
        .nth(heads)
        .unwrap()
        .match_indices(['C', 'm'])
        .map(|(x, _)| x)
        .collect();
    starts.retain(|x| *x == 0 || lines[heads][x - 1] == ' ');
    starts.push(80);
    let names = words(wall.lines().nth(heads - 2).unwrap());
    let names = names.into_iter().filter(|name| home.contains_key(*name));
    let parts = starts
        .windows(2)
        .map(|span| read(&lines[heads + 1..], span[0], span[1]));
    let parts: Vec<u64> = parts.collect();
    let mut compared = 0;
    for (name, shown) in names.zip(parts.chunks(2)) {
        for (percent, suffix) in shown.iter().zip(["", "2"]) {
            let number = |head: &str| {
                home[name][&format!("{head}{suffix}")]
                    .parse::<f64>()
                    .unwrap()
            };
            let (used, max) = (number("used"), number("max"));
            // Allow for rounding: 0.5 for amounts (0.05 below ten) and 1 for the percentage.
            let off = 100.0 * 0.5 / max + 1.0;
            let part = 100.0 * used / max;
            assert!(
                (f64::from(u32::try_from(*percent).unwrap()) - part).abs() <= off,
                "{name}: {percent} % of {used} in {max}\n{wall}"
            );
            compared += 1;
        }
    }
    assert_eq!(compared, 2 * POOLS.len(), "{wall}");
}

#[test]
fn counts_and_runs_match_the_dashboard() {
    let (home, wall) = (screen(""), text(&model_with(view()), 132, 43));
    let wall: Vec<String> = wall.lines().map(str::to_owned).collect();
    let enabled = words(&home[0])[3..6].join(" ");
    let spare = format!("{} spare", after(line(&home, "spare"), "spare"));
    assert!(
        wall[0].contains(&enabled) && wall[0].contains(&spare),
        "{}",
        wall[0]
    );
    let alerts = wall
        .iter()
        .filter(|line| line.starts_with(['▲', '#']) && !line.contains(['●', '◐']));
    assert_eq!(
        alerts.count().to_string(),
        after(line(&home, "ALERTS"), "ALERTS")
    );
    let run = |lines: &[String]| {
        line(lines, "◐ grow batch").split_once(" of ").unwrap().1[..2].to_owned()
    };
    assert_eq!(run(&wall), run(&home));
}
