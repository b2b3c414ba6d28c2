//! Default key bindings, in footer and help order.

use crossterm::event::KeyCode;

use super::{Binding, KeyContext as P, UiCommand as C, ch, ctrl, entry, key};

/// Default bindings for all commands.
pub const TABLE: &[Binding] =
    &joined::<{ ACTION_BINDINGS.len() + VIEW_BINDINGS.len() + NAVIGATION_BINDINGS.len() }>();

const DIALOGS: &[P] = &[P::Resize, P::Create];
const FIELDS: &[P] = &[
    P::Pools,
    P::Resize,
    P::Create,
    P::Preview,
    P::Palette,
    P::Text,
    P::Field,
    P::Question,
];

const ACTION_BINDINGS: &[Binding] = &[
    entry(
        C::Mark,
        "mark",
        &[ch(' ')],
        &[P::Servers, P::Resize, P::Create, P::Enable],
        "mark a server, or select it in a dialog",
    )
    .foot(&[
        (P::Servers, "mark"),
        (P::Enable, "tick"),
        (P::Resize, "tick"),
        (P::Create, "tick"),
    ]),
    entry(
        C::More,
        "more",
        &[ch('+')],
        DIALOGS,
        "increase by the size of one server",
    )
    .foot(&[(P::Resize, "more"), (P::Create, "more")]),
    entry(
        C::Less,
        "less",
        &[ch('-')],
        DIALOGS,
        "decrease by the size of one server",
    )
    .foot(&[(P::Resize, "less"), (P::Create, "less")]),
    entry(
        C::Suggest,
        "suggestion",
        &[ch('=')],
        DIALOGS,
        "select the best-fitting servers",
    )
    .foot(&[(P::Resize, "best"), (P::Create, "best")]),
    entry(
        C::Confirm,
        "confirm",
        &[ch('Y')],
        &[P::Preview, P::Text, P::Question, P::Menu, P::Lines],
        "confirm the change (Enter never confirms)",
    )
    .foot(&[(P::Question, "confirm")]),
    entry(
        C::Agree,
        "agree",
        &[ch('y')],
        &[P::Menu, P::Lines],
        "accept the selected action",
    )
    .foot(&[(P::Lines, "write")]),
    entry(
        C::Lines,
        "lines",
        &[ch('w')],
        &[P::Enable],
        "preview the inventory file for the selection",
    )
    .foot(&[(P::Enable, "lines")]),
    entry(
        C::Open,
        "open",
        &[key(KeyCode::Enter)],
        &P::ALL,
        "open the selection, or continue a dialog",
    )
    .foot(&[
        (P::Pools, "open"),
        (P::Pool, "server"),
        (P::Servers, "open"),
        (P::Enable, "why"),
        (P::Runs, "open"),
        (P::Alerts, "open"),
        (P::History, "open"),
        (P::Resize, "preview"),
        (P::Create, "preview"),
        (P::Menu, "choose"),
        (P::Palette, "run"),
        (P::Text, "done"),
    ]),
    entry(
        C::Resize,
        "resize",
        &[ch('R')],
        &[
            P::Pools,
            P::Pool,
            P::Servers,
            P::Server,
            P::Runs,
            P::Run,
            P::Alerts,
        ],
        "resize a pool by capacity or by server",
    )
    .also("shrink grow smaller larger")
    .foot(&[
        (P::Pools, "resize"),
        (P::Pool, "resize"),
        (P::Servers, "resize"),
    ]),
    entry(
        C::Actions,
        "actions",
        &[ch('A')],
        &[
            P::Pools,
            P::Pool,
            P::Servers,
            P::Server,
            P::Runs,
            P::Run,
            P::Alerts,
            P::Enable,
        ],
        "open the action menu",
    )
    .foot(&[
        (P::Enable, "host keys, sudo …"),
        (P::Alerts, "actions"),
        (P::Pools, "actions"),
        (P::Pool, "actions"),
        (P::Servers, "actions"),
        (P::Server, "actions"),
        (P::Runs, "actions"),
        (P::Run, "resolve, pause, cancel …"),
    ]),
    entry(
        C::Undo,
        "undo",
        &[ch('u')],
        P::VIEWS,
        "undo the last action, after confirmation",
    )
    .also("revert"),
    entry(
        C::Log,
        "log",
        &[ch('l')],
        &[P::Run],
        "show the step's full output",
    )
    .foot(&[(P::Run, "full log")]),
    entry(
        C::Replan,
        "plan again",
        &[ch('r')],
        &[P::Preview],
        "plan again with the current state",
    )
    .foot(&[(P::Preview, "plan again")]),
    entry(
        C::Blocked,
        "if blocked",
        &[ch('b')],
        &[P::Preview],
        "policy for a blocked drain: revert, wait or suggest",
    )
    .foot(&[(P::Preview, "if blocked")]),
    entry(
        C::Next,
        "next",
        &[key(KeyCode::Tab)],
        FIELDS,
        "next list, next field",
    )
    .foot(&[
        (P::Pools, "list"),
        (P::Preview, "next field"),
        (P::Palette, "complete"),
        (P::Field, "next field"),
        (P::Question, "first field"),
    ]),
    entry(
        C::Previous,
        "previous",
        &[key(KeyCode::BackTab)],
        FIELDS,
        "previous list or field",
    ),
];

/// Concatenates the binding tables at compile time.
const fn joined<const N: usize>() -> [Binding; N] {
    let parts = [ACTION_BINDINGS, VIEW_BINDINGS, NAVIGATION_BINDINGS];
    let mut all = [ACTION_BINDINGS[0]; N];
    let (mut part, mut at, mut to) = (0, 0, 0);
    while part < parts.len() {
        while at < parts[part].len() {
            all[to] = parts[part][at];
            (at, to) = (at + 1, to + 1);
        }
        (part, at) = (part + 1, 0);
    }
    all
}

const COPIED: &[P] = &[
    P::Pools,
    P::Pool,
    P::Servers,
    P::Server,
    P::Runs,
    P::Run,
    P::Alerts,
    P::History,
    P::Preview,
    P::SetupTasks,
];

/// Contexts that support filtering or search.
const SEARCHED: &[P] = &[
    P::Enable,
    P::Servers,
    P::Runs,
    P::Alerts,
    P::History,
    P::Help,
    P::Log,
];

pub const VIEW_BINDINGS: &[Binding] = &[
    entry(
        C::Sort,
        "sort",
        &[ch('s')],
        &[P::Servers],
        "sort by the next column",
    )
    .foot(&[(P::Servers, "sort")]),
    entry(
        C::Group,
        "group",
        &[ch('v')],
        &[P::Servers],
        "group by pool, zone or nothing",
    )
    .foot(&[(P::Servers, "group")]),
    entry(
        C::ShowPools,
        "pools",
        &[ch('1')],
        P::VIEWS,
        "home: pools, alerts, runs",
    )
    .foot(&[(P::Servers, "pools"), (P::Runs, "pools")]),
    entry(
        C::ShowServers,
        "servers",
        &[ch('2')],
        P::VIEWS,
        "all servers",
    )
    .foot(&[(P::Pools, "servers"), (P::Runs, "servers")]),
    entry(C::ShowRuns, "runs", &[ch('3')], P::VIEWS, "all runs").foot(&[(P::History, "runs")]),
    entry(
        C::ShowAlerts,
        "alerts",
        &[ch('4')],
        P::VIEWS,
        "all alerts, most severe first",
    ),
    entry(
        C::ShowHistory,
        "history",
        &[ch('5')],
        P::VIEWS,
        "audit history",
    ),
    entry(
        C::Palette,
        "find",
        &[ch(':')],
        P::VIEWS,
        "search commands, pools, servers and runs",
    )
    .foot(&[
        (P::Pools, "find"),
        (P::Pool, "find"),
        (P::Servers, "find"),
        (P::Server, "find"),
        (P::Runs, "find"),
        (P::Alerts, "find"),
        (P::History, "find"),
    ]),
    entry(
        C::LaunchTool,
        "k9s",
        &[ch('o')],
        &[P::Pools, P::Pool, P::Servers, P::Server, P::Runs, P::Run],
        "open k9s, or a shell with kubectl",
    )
    .also("kubectl shell")
    .foot(&[(P::Pool, "k9s")]),
    entry(
        C::Copy,
        "copy",
        &[ch('c')],
        COPIED,
        "copy the selection to the clipboard",
    )
    .foot(&[
        (P::Preview, "copy the command"),
        (P::SetupTasks, "copy the command"),
    ]),
    entry(
        C::Mouse,
        "mouse",
        &[ch('m')],
        P::VIEWS,
        "toggle mouse wheel scrolling",
    ),
    entry(
        C::Enable,
        "enable",
        &[ch('O')],
        P::VIEWS,
        "enable inventory servers",
    ),
    entry(
        C::Filter,
        "filter",
        &[ch('/')],
        SEARCHED,
        "filter a list or search a log",
    )
    .foot(&[
        (P::Servers, "filter"),
        (P::Runs, "filter"),
        (P::Alerts, "filter"),
        (P::History, "filter"),
        (P::Help, "find"),
        (P::Log, "find"),
    ]),
    entry(
        C::Match,
        "next match",
        &[ch('n')],
        SEARCHED,
        "go to the next match",
    )
    .foot(&[(P::Log, "next match")]),
    entry(
        C::PreviousMatch,
        "prev match",
        &[ch('N')],
        SEARCHED,
        "go to the previous match",
    ),
    entry(
        C::MarkAll,
        "mark all",
        &[ch('*')],
        &[P::Servers, P::Enable],
        "mark all servers that are shown",
    )
    .foot(&[(P::Enable, "all free")]),
    entry(
        C::MarkTo,
        "mark to here",
        &[ch('V')],
        &[P::Servers],
        "mark all from the last mark to the cursor",
    ),
    entry(
        C::ClearMarks,
        "clear marks",
        &[ch('C')],
        &[P::Servers, P::Enable],
        "clear all marks",
    ),
    entry(
        C::ShowHidden,
        "show hidden",
        &[ch('h')],
        &[P::Servers],
        "drop the filter, so that every mark is shown",
    ),
    entry(
        C::ClearHidden,
        "clear hidden",
        &[ch('H')],
        &[P::Servers],
        "clear marks hidden by the filter",
    ),
    entry(
        C::Reverse,
        "reverse",
        &[ch('S')],
        &[P::Servers],
        "reverse the sort order",
    ),
    entry(
        C::Hold,
        "hold",
        &[ch('f')],
        &[P::Servers],
        "freeze or unfreeze the row order",
    ),
    entry(
        C::Theme,
        "colours",
        &[ch('t')],
        P::VIEWS,
        "switch theme for this session",
    ),
];

pub const NAVIGATION_BINDINGS: &[Binding] = &[
    entry(
        C::Up,
        "up",
        &[key(KeyCode::Up), ch('k')],
        &P::ALL,
        "move up",
    ),
    entry(
        C::Down,
        "down",
        &[key(KeyCode::Down), ch('j')],
        &P::ALL,
        "move down",
    )
    .foot(&[
        (P::Help, "down"),
        (P::SetupTasks, "down"),
        (P::Run, "step"),
        (P::Log, "line"),
    ]),
    entry(
        C::PageUp,
        "page up",
        &[key(KeyCode::PageUp)],
        &P::ALL,
        "a page up",
    ),
    entry(
        C::PageDown,
        "page down",
        &[key(KeyCode::PageDown)],
        &P::ALL,
        "a page down",
    )
    .foot(&[(P::Help, "page")]),
    entry(
        C::Top,
        "top",
        &[ch('g'), key(KeyCode::Home)],
        P::NOT_TEXT,
        "go to the first row",
    ),
    entry(
        C::Bottom,
        "bottom",
        &[ch('G'), key(KeyCode::End)],
        P::NOT_TEXT,
        "go to the last row, or follow a log",
    )
    .foot(&[(P::Log, "follow")]),
    entry(
        C::Back,
        "back",
        &[key(KeyCode::Esc), key(KeyCode::Backspace)],
        &P::ALL,
        "go back",
    )
    .foot(&[
        (P::Pool, "back"),
        (P::Servers, "back"),
        (P::Server, "back"),
        (P::Runs, "back"),
        (P::Run, "back"),
        (P::Log, "back"),
        (P::Alerts, "back"),
        (P::History, "back"),
        (P::Help, "back"),
        (P::Resize, "back"),
        (P::Create, "back"),
        (P::Preview, "back"),
        (P::Menu, "back"),
        (P::Palette, "back"),
        (P::Text, "back"),
        (P::Field, "back"),
        (P::Question, "back"),
        (P::Enable, "back"),
        (P::SetupTasks, "back"),
        (P::Lines, "back"),
    ]),
    entry(
        C::Close,
        "close",
        &[ch('q')],
        P::NOT_TEXT,
        "go back, or quit from the home screen",
    )
    .foot(&[(P::Pools, "quit")]),
    entry(
        C::Help,
        "help",
        &[ch('?')],
        P::NOT_TEXT,
        "show key bindings",
    )
    .foot(&[
        (P::Pools, "help"),
        (P::Pool, "help"),
        (P::Servers, "help"),
        (P::Server, "help"),
        (P::Runs, "help"),
        (P::Run, "help"),
        (P::Alerts, "help"),
        (P::History, "help"),
        (P::Resize, "help"),
        (P::Create, "help"),
        (P::Preview, "help"),
    ]),
    entry(
        C::Repaint,
        "repaint",
        &[ctrl('l')],
        &P::ALL,
        "redraw the screen",
    ),
    entry(
        C::Suspend,
        "suspend",
        &[ctrl('z')],
        &P::ALL,
        "suspend to the shell; `fg` resumes",
    ),
    entry(
        C::Quit,
        "quit",
        &[ctrl('c')],
        &P::ALL,
        "quit the dashboard; runs continue",
    ),
];
