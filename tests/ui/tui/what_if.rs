//! The what-if page.

use super::driver::Driver;

#[test]
fn result_follows_the_cursor_until_a_row_is_marked() {
    let mut ui = Driver::at("W");
    ui.shows("If r1 fails");
    ui.press("j").shows("If r2 fails");
    ui.press("Space k").shows("If r2 fails");
    ui.press("/s04 Enter Space").shows("If r2, s04 fail");
    ui.press("Space").shows("If r2 fails").wrote_nothing();
}

#[test]
fn selected_server_is_marked() {
    Driver::at(":s04 Enter W")
        .shows("If s04 fails")
        .shows("[x] s04");
}
