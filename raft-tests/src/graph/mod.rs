//! Draws line charts as SVG, with one panel for each metric and one line for each process or server. The y axis runs
//! from zero to the largest value.

pub mod results;

use std::fmt::Write as _;

const ROW_WIDTH: f64 = 1200.0;
const PANEL_HEIGHT: f64 = 130.0;
/// Space for text around a panel.
const MARGIN: f64 = 40.0;
const COLOURS: [&str; 6] = ["#1f77b4", "#d62728", "#2ca02c", "#ff7f0e", "#9467bd", "#7f7f7f"];

/// The chart of one metric.
#[derive(Debug)]
pub struct Panel {
    /// The text above the panel.
    pub title: String,
    /// The text below the panel.
    pub x_label: String,
    /// Each line's name in the legend, and its `(x, y)` points. A name has the same colour in every panel.
    pub lines: Vec<(String, Vec<(f64, f64)>)>,
}

/// Returns an SVG document with the panels in a grid.
pub fn draw(panels: &[Panel], columns: usize) -> String {
    let rows = panels.len().div_ceil(columns);
    let height = (PANEL_HEIGHT + 1.5 * MARGIN) * rows as f64 + 1.5 * MARGIN;
    let width = ROW_WIDTH + MARGIN * (columns + 1) as f64;
    let mut names: Vec<&str> = Vec::new();
    for (name, _) in panels.iter().flat_map(|panel| &panel.lines) {
        if !names.contains(&name.as_str()) {
            names.push(name);
        }
    }
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" font-family=\"sans-serif\" \
         font-size=\"13\">\n<rect width=\"{width}\" height=\"{height}\" fill=\"white\"/>\n"
    );
    for (number, name) in names.iter().enumerate() {
        text(&mut svg, MARGIN + 140.0 * number as f64, MARGIN / 2.0, colour(&names, name), name);
    }
    let panel_width = ROW_WIDTH / columns as f64;
    for (number, panel) in panels.iter().enumerate() {
        let (row, column) = (number / columns, number % columns);
        let left = MARGIN + (panel_width + MARGIN) * column as f64;
        panel.draw(
            &mut svg,
            (left, 1.5 * MARGIN + (PANEL_HEIGHT + 1.5 * MARGIN) * row as f64),
            panel_width,
            &names,
        );
    }
    svg + "</svg>\n"
}

impl Panel {
    fn draw(&self, svg: &mut String, (left, top): (f64, f64), width: f64, names: &[&str]) {
        let points = || self.lines.iter().flat_map(|(_, points)| points);
        let max_y = points().map(|(_, y)| *y).fold(f64::MIN_POSITIVE, f64::max);
        let (min_x, max_x) =
            points().fold((f64::MAX, f64::MIN), |(min_x, max_x), (x, _)| (min_x.min(*x), max_x.max(*x)));
        let title = format!("{}, up to {}", self.title, format_value(max_y));
        text(svg, left, top - 6.0, "black", &title);
        text(svg, left, top + PANEL_HEIGHT + 16.0, "gray", &self.x_label);
        line(svg, &format!("{left},{top} {left},{0} {1},{0}", top + PANEL_HEIGHT, left + width), "gray");
        for (name, points) in &self.lines {
            let points: Vec<String> = points
                .iter()
                .map(|(x, y)| {
                    let x = (x - min_x) / (max_x - min_x).max(f64::MIN_POSITIVE) * width;
                    format!("{:.1},{:.1}", left + x, top + PANEL_HEIGHT - y / max_y * PANEL_HEIGHT)
                })
                .collect();
            line(svg, &points.join(" "), colour(names, name));
        }
    }
}

fn colour(names: &[&str], name: &str) -> &'static str {
    let index = names.iter().position(|other| *other == name).unwrap_or_default();
    COLOURS[index % COLOURS.len()]
}

fn format_value(number: f64) -> String {
    let digits = if number < 10.0 { 1 } else { 0 };
    format!("{number:.digits$}")
}

fn line(svg: &mut String, points: &str, colour: &str) {
    // Writing to a `String` cannot fail.
    let _ = writeln!(svg, "<polyline fill=\"none\" stroke=\"{colour}\" points=\"{points}\"/>");
}

fn text(svg: &mut String, x: f64, y: f64, colour: &str, text: &str) {
    let _ = writeln!(svg, "<text x=\"{x}\" y=\"{y}\" fill=\"{colour}\">{text}</text>");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_scaled_to_fill_its_panel() {
        let svg = draw(&[panel("puts", &["r1"])], 1);
        assert!(svg.contains("points=\"40.0,157.5 1240.0,60.0\""), "{svg}");
        assert!(svg.contains("puts, up to 4.0") && svg.contains(">r1<") && svg.contains(">seconds<"));
        assert!(!draw(&[panel("nothing", &[])], 2).contains("NaN"));
    }

    #[test]
    fn a_line_keeps_its_colour_in_a_panel_that_lacks_other_lines() {
        let svg = draw(&[panel("puts", &["floor", "r1"]), panel("gets", &["r1"])], 2);
        let lines = |colour: &str| svg.matches(&format!("stroke=\"{colour}\"")).count();
        assert_eq!((lines(COLOURS[0]), lines(COLOURS[1])), (1, 2), "{svg}");
    }

    fn panel(title: &str, names: &[&str]) -> Panel {
        let points = vec![(10.0, 1.0), (20.0, 4.0)];
        let lines = names.iter().map(|name| ((*name).to_owned(), points.clone())).collect();
        Panel { title: title.into(), x_label: "seconds".into(), lines }
    }
}
