//! Bytes written by an idle wall.

use pooldeck::{
    tui::runtime::backend::{BufferedBackend, FrameBuffer},
    wall::{WallModel, draw},
};
use ratatui::{Terminal, layout::Size};

use super::{model_with, receive, view, wait};

fn bytes_written(
    terminal: &mut Terminal<BufferedBackend>,
    frames: &FrameBuffer,
    model: &WallModel,
) -> usize {
    terminal.draw(|frame| draw::view(model, frame)).unwrap();
    frames.take().map_or(0, |frame| frame.len())
}

#[test]
fn idle_wall_writes_only_the_clock() {
    crossterm::style::force_color_output(true);
    for (width, height) in [(80, 24), (200, 60)] {
        let frames = FrameBuffer::default();
        let size = Size { width, height };
        let mut terminal = Terminal::new(BufferedBackend::new(frames.clone(), size)).unwrap();
        let mut model = model_with(view());
        assert!(bytes_written(&mut terminal, &frames, &model) > 1000);
        assert_eq!(bytes_written(&mut terminal, &frames, &model), 0);
        let before = model.clone();
        for _ in 0..9 {
            wait(&mut model, 1);
            assert!(bytes_written(&mut terminal, &frames, &model) <= 40);
        }
        // An identical view causes no redraw.
        let mut same = view();
        same.at = model.now;
        same.captain.iter_mut().for_each(|it| it.at = before.now);
        receive(&mut model, Some(same), None);
        assert_eq!(bytes_written(&mut terminal, &frames, &model), 0);
    }
}
