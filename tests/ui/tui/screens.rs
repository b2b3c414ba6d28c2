//! Snapshots of each screen's text and styles.

use pooldeck::{
    inventory::enable::{EnableFile, render},
    status::FleetStatus,
    store::{
        record::{cache_key, key},
        snapshot::Snapshot,
    },
    tui::{Appearance, Msg, Theme},
};
use ratatui::style::{Color, Modifier};

use super::{alerts, driver::Driver, fixture, maintenance, onboarding, random_keys};

pub const SIZES: [(u16, u16); 4] = [(60, 16), (80, 24), (132, 43), (200, 60)];

/// Every screen has snapshots at the small sizes. Only those whose layout changes have large ones.
pub fn has_snapshot(name: &str, width: u16) -> bool {
    matches!(
        (name, width),
        (_, ..=80)
            | (
                "pools"
                    | "pool"
                    | "servers"
                    | "server"
                    | "resize"
                    | "preview"
                    | "run"
                    | "wall_alerts",
                132
            )
            | ("pools" | "wall_crowded", 200)
    )
}

/// Renders the screen's text followed by a map of cell styles.
pub fn picture(driver: &Driver, width: u16, height: u16) -> String {
    let terminal = driver.draw(width, height);
    let buffer = terminal.backend().buffer();
    let style = |x, y| {
        let cell = &buffer[(x, y)];
        match cell.modifier {
            it if it.contains(Modifier::REVERSED) => 'r',
            _ if cell.fg != Color::Reset => 'c',
            it if it.contains(Modifier::BOLD) => 'b',
            it if it.contains(Modifier::DIM) => 'd',
            _ => ' ',
        }
    };
    let styles = (0..height).map(|y| (0..width).map(|x| style(x, y)).collect::<String>());
    let styles: Vec<String> = styles.map(|line| line.trim_end().to_owned()).collect();
    format!(
        "{}\nstyles: r reversed, c coloured, b bold, d dim\n{}\n",
        driver.text_at(width, height),
        styles.join("\n")
    )
}

/// Checks the screen reached by `keys` at every size.
pub fn snapshots(name: &str, model: impl Fn() -> pooldeck::tui::Model, keys: &str) {
    for (width, height) in SIZES {
        let mut driver = Driver::on(model());
        driver.say(Msg::Rows(height));
        driver.press(keys);
        let size = format!("{name}_{width}x{height}");
        if has_snapshot(name, width) {
            insta::assert_snapshot!(size, picture(&driver, width, height));
        }
        looks(&driver, width, height);
    }
}

/// Checks that other themes differ only in colour and that every symbol has an ASCII fallback.
fn looks(driver: &Driver, width: u16, height: u16) {
    let shown = |theme, ascii| {
        let mut other = Driver::on(driver.model.clone());
        other.model.appearance = Appearance { theme, ascii };
        other.draw(width, height).backend().buffer().clone()
    };
    let palette = shown(Theme::PALETTE, false);
    let mono = shown(Theme::MONO, false);
    for (cell, grey) in palette.content.iter().zip(&mono.content) {
        assert_eq!(cell.symbol(), grey.symbol());
        assert_eq!(
            cell.modifier, grey.modifier,
            "mono differs by more than colour"
        );
        assert_eq!((grey.fg, grey.bg), (Color::Reset, Color::Reset));
    }
    for (name, theme) in Theme::NAMED {
        let ascii = shown(theme, true);
        for (cell, twin) in palette.content.iter().zip(&ascii.content) {
            let (symbol, twin) = (cell.symbol(), twin.symbol());
            assert!(twin.is_ascii() && twin.len() == 1, "{name}: {twin:?}");
            assert!(
                symbol == twin || !symbol.is_ascii(),
                "{symbol} became {twin}"
            );
            // Symbols without a fallback become `?`, which would read as "unknown".
            assert!(
                twin != "?" || symbol == "?",
                "`{symbol}` has no ASCII fallback"
            );
        }
    }
    for pair in HEALTH_SYMBOLS.windows(2) {
        assert_ne!(twin(pair[0]), twin(pair[1]));
    }
}

/// Health symbols that must stay distinct in ASCII.
const HEALTH_SYMBOLS: [&str; 5] = ["●", "◐", "▲", "✖", "■"];

fn twin(symbol: &str) -> String {
    let area = ratatui::layout::Rect::new(0, 0, 1, 1);
    let mut buffer = ratatui::buffer::Buffer::empty(area);
    buffer[(0, 0)].set_symbol(symbol);
    pooldeck::tui::ui::to_ascii(&mut buffer);
    buffer[(0, 0)].symbol().to_owned()
}

/// Asserts that exactly one row is highlighted.
pub fn cursor_differs(driver: &Driver) {
    let terminal = driver.draw(80, 24);
    let buffer = terminal.backend().buffer();
    let looks = |y| {
        let cells = (0..80).map(|x| &buffer[(x, y)]);
        let cells = cells.map(|cell| (cell.bg, cell.modifier.contains(Modifier::REVERSED)));
        cells.collect::<Vec<_>>()
    };
    let plain = looks(23);
    let rows = (1..23).filter(|y| looks(*y) != plain).count();
    assert_eq!(rows, 1, "{}", driver.text());
}

#[test]
fn home_screen() {
    snapshots("pools", fixture::model, "");
}

#[test]
fn home_fits_twelve_pools_at_80x24() {
    let mut snapshot = Snapshot::read(&fixture::store()).unwrap();
    let lab = snapshot.fleet.pools["lab"].clone();
    for n in 4..=12 {
        let mut pool = lab.clone();
        pool.name = format!("pool{n:02}").parse().unwrap();
        pool.members.clear();
        snapshot.fleet.pools.insert(pool.name.clone(), pool);
    }
    let world = FleetStatus::new(snapshot, fixture::now());
    let text = Driver::on(fixture::model_of(world, fixture::PALETTE)).text();
    for n in 4..=12 {
        assert!(text.contains(&format!("\npool{n:02} ")), "{n}: {text}");
    }
    for shown in [
        "\nbatch",
        "\nlab",
        "\nweb",
        "\nspare",
        "\nnot usable",
        "ALERTS",
        "◐ grow batch",
    ] {
        assert!(text.contains(shown), "{shown}: {text}");
    }
    assert!(
        text.lines().filter(|line| line.starts_with('▲')).count() >= 2,
        "{text}"
    );
}

#[test]
fn pool_detail() {
    snapshots("pool", fixture::model, "j Enter j");
}

#[test]
fn server_list_with_marks() {
    snapshots("servers", fixture::model, "2 j j Space Space");
}

#[test]
fn server_detail() {
    snapshots("server", fixture::model, "2 / s 1 7 Enter Enter");
}

#[test]
fn resize_dialog() {
    snapshots("resize", fixture::model, "j j R 7 2");
}

#[test]
fn create_dialog() {
    snapshots("create", fixture::model, "A j Enter d b Enter 3 0");
}

#[test]
fn preview_with_data_loss() {
    snapshots("preview", fixture::marked, fixture::PREVIEW_DATA_LOSS);
}

#[test]
fn run_detail() {
    snapshots("run", fixture::model, "3 Enter");
}

#[test]
fn run_list() {
    snapshots("runs", fixture::model, "3");
}

#[test]
fn action_menu() {
    snapshots("menu", fixture::model, "A");
}

#[test]
fn alert_list() {
    snapshots("alerts", fixture::model, "4 j");
}

#[test]
fn history_screen() {
    snapshots("history", fixture::model, "5");
}

#[test]
fn command_palette() {
    snapshots("palette", fixture::model, ": p o o");
}

#[test]
fn prompt_dialog() {
    snapshots("question", fixture::model, "j j A j j j Enter w e");
    snapshots(
        "question_wrong",
        fixture::model,
        "j j A j j j Enter w e Tab",
    );
}

#[test]
fn acknowledged_alert() {
    snapshots("acknowledged", alerts::acknowledged, "Tab");
    snapshots("acknowledge", fixture::model, "Tab j A Enter 2 h Tab");
}

#[test]
fn server_maintenance() {
    snapshots(
        "maintenance",
        maintenance::maintained,
        "2 / s 2 3 Enter Enter",
    );
    snapshots(
        "maintain",
        fixture::model,
        "2 / s 2 3 Enter A j j Enter 2 h",
    );
    snapshots(
        "empty",
        fixture::model,
        "2 / s 0 5 Enter A j j Enter 2 h Tab d i s k Tab",
    );
}

#[test]
fn help_screen() {
    snapshots("help", fixture::model, "2 ?");
}

fn read(store: &dyn pooldeck::store::Store) -> FleetStatus {
    FleetStatus::new(Snapshot::read(store).unwrap(), fixture::now())
}

#[test]
fn no_inventory() {
    let empty = || fixture::model_of(read(&fixture::empty()), fixture::PALETTE);
    snapshots("no_inventory", empty, "");
}

#[test]
fn no_pools() {
    let fresh = || {
        let store = fixture::store();
        let gone = |name: &str| (key::pool(&name.parse().unwrap()), None);
        let commit = pooldeck::store::Commit {
            writes: ["web", "batch", "lab"].map(gone).into(),
            ..Default::default()
        };
        pooldeck::store::Store::commit(&store, &commit).unwrap();
        fixture::model_of(read(&store), fixture::PALETTE)
    };
    snapshots("no_pool", fresh, "");
}

#[test]
fn enable_servers() {
    let midst = || {
        let mut model = onboarding::model();
        model.offer.list.select(fixture::name("s27"));
        model
    };
    snapshots("offer", midst, "* j Space k");
}

#[test]
fn inventory_fragment_preview() {
    let mut driver = Driver::on(onboarding::model());
    driver.press("j Space j Space w");
    let names = driver.model.offer.ticked.clone();
    let text = render(&names);
    driver.say(Msg::Composed(
        names,
        Ok(Box::new(EnableFile {
            file: "/etc/pooldeck/inventory/pooldeck-enabled.yaml".into(),
            text,
            previous: None,
            single_file: Some("/etc/pooldeck/inventory/room7.yaml".into()),
            edited_file: None,
        })),
    ));
    insta::assert_snapshot!("offer_lines_80x24", picture(&driver, 80, 24));
}

#[test]
fn no_captain() {
    let alone = || {
        let store = fixture::store();
        let mut captain = fixture::captain();
        captain.at = fixture::ago(600);
        fixture::see(&store, [(cache_key::CAPTAIN.to_owned(), captain)]);
        fixture::model_of(read(&store), fixture::PALETTE)
    };
    snapshots("no_captain", alone, "");
}

#[test]
fn screens_render_in_ascii() {
    let look = Appearance {
        theme: Theme::MONO,
        ascii: true,
    };
    for keys in [
        "",
        "2 j Space",
        "j j R 1 1 2",
        "j j R 7 2 Enter",
        "3 Enter",
        "A",
        "?",
        "2 Enter",
        "j j A j j j Enter w e Tab",
        "Tab j A Enter x Tab",
        "O",
    ] {
        let mut driver = Driver::on(fixture::model_of(fixture::world(), look));
        driver.press(keys);
        for (width, height) in SIZES {
            let text = driver.text_at(width, height);
            assert!(text.is_ascii(), "{keys}: {text}");
        }
    }
    let mut driver = Driver::on(fixture::model_of(fixture::world(), look));
    driver.say(Msg::Rows(24));
    insta::assert_snapshot!("pools_ascii_80x24", driver.text());
}

#[test]
fn slow_link_hides_clock_and_bars() {
    let mut driver = Driver::new();
    let bars = |driver: &Driver| {
        let text = driver.text_at(132, 43);
        let rows = text.lines().filter(|line| !line.contains("█used"));
        rows.map(|line| line.matches(['█', '▁', '▄']).count())
            .sum::<usize>()
    };
    assert!(driver.text().contains("12:41:07") && bars(&driver) > 0);
    driver.say(Msg::Link {
        slow: true,
        dropped: 3,
    });
    assert!(driver.text().contains("slow link") && !driver.text().contains("12:41:07"));
    assert_eq!(bars(&driver), 0);
    driver.press("? G");
    assert!(
        driver.text().contains("3 frames were dropped"),
        "{}",
        driver.text()
    );
}

#[test]
fn renders_at_any_terminal_size() {
    for (place, way) in random_keys::PLACES {
        let driver = Driver::on(random_keys::at(place, way, false));
        for width in (0..140).step_by(23) {
            for height in (0..60).step_by(5) {
                let text = driver.text_at(width, height);
                let small = width < 60 || height < 16;
                if small && width > 26 && height > 1 {
                    assert!(
                        text.contains("pooldeck needs 60x16"),
                        "{width}x{height}: {text}"
                    );
                }
            }
        }
    }
}
