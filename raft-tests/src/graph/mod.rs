//! Lines over time or over size, as an SVG file: one panel a figure, one line a process or server, from zero to the
//! largest value.

pub mod results;

use std::fmt::Write as _;

/// Of all panels beside each other.
const WIDTH: f64 = 1200.0;
const HEIGHT: f64 = 130.0;
/// Around a panel, for text.
const MARGIN: f64 = 40.0;
const COLOURS: [&str; 6] = ["#1f77b4", "#d62728", "#2ca02c", "#ff7f0e", "#9467bd", "#7f7f7f"];

/// One figure.
#[derive(Debug)]
pub struct Panel {
    /// What stands above it.
    pub title: String,
    /// What stands below it: what `x` is.
    pub over: String,
    /// Lines of points, `x` and `y`, by the names in the legend. A name has the same colour everywhere.
    pub lines: Vec<(String, Vec<(f64, f64)>)>,
}

/// The whole picture, with so many panels in a row.
pub fn draw(panels: &[Panel], in_a_row: usize) -> String {
    let rows = panels.len().div_ceil(in_a_row);
    let height = (HEIGHT + 1.5 * MARGIN) * rows as f64 + 1.5 * MARGIN;
    let width = WIDTH + MARGIN * (in_a_row + 1) as f64;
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
    let wide = WIDTH / in_a_row as f64;
    for (number, panel) in panels.iter().enumerate() {
        let (row, column) = (number / in_a_row, number % in_a_row);
        let left = MARGIN + (wide + MARGIN) * column as f64;
        panel.draw(&mut svg, (left, 1.5 * MARGIN + (HEIGHT + 1.5 * MARGIN) * row as f64), wide, &names);
    }
    svg + "</svg>\n"
}

impl Panel {
    fn draw(&self, svg: &mut String, (left, top): (f64, f64), wide: f64, names: &[&str]) {
        let points = || self.lines.iter().flat_map(|(_, points)| points);
        let largest = points().map(|(_, y)| *y).fold(f64::MIN_POSITIVE, f64::max);
        let (first, last) =
            points().fold((f64::MAX, f64::MIN), |(first, last), (x, _)| (first.min(*x), last.max(*x)));
        let title = format!("{}, up to {}", self.title, short(largest));
        text(svg, left, top - 6.0, "black", &title);
        text(svg, left, top + HEIGHT + 16.0, "gray", &self.over);
        line(svg, &format!("{left},{top} {left},{0} {1},{0}", top + HEIGHT, left + wide), "gray");
        for (name, points) in &self.lines {
            let points: Vec<String> = points
                .iter()
                .map(|(x, y)| {
                    let x = (x - first) / (last - first).max(f64::MIN_POSITIVE) * wide;
                    format!("{:.1},{:.1}", left + x, top + HEIGHT - y / largest * HEIGHT)
                })
                .collect();
            line(svg, &points.join(" "), colour(names, name));
        }
    }
}

/// The colour of a name.
fn colour(names: &[&str], name: &str) -> &'static str {
    let place = names.iter().position(|one| *one == name).unwrap_or_default();
    COLOURS[place % COLOURS.len()]
}

/// A number with two digits or more.
fn short(number: f64) -> String {
    let digits = if number < 10.0 { 1 } else { 0 };
    format!("{number:.digits$}")
}

fn line(svg: &mut String, points: &str, colour: &str) {
    // Writing into a string cannot fail.
    let _ = writeln!(svg, "<polyline fill=\"none\" stroke=\"{colour}\" points=\"{points}\"/>");
}

fn text(svg: &mut String, x: f64, y: f64, colour: &str, text: &str) {
    let _ = writeln!(svg, "<text x=\"{x}\" y=\"{y}\" fill=\"{colour}\">{text}</text>");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_value_touches_the_top_and_the_last_the_right() {
        let svg = draw(&[panel("puts", &["r1"])], 1);
        assert!(svg.contains("points=\"40.0,157.5 1240.0,60.0\""), "{svg}");
        assert!(svg.contains("puts, up to 4.0") && svg.contains(">r1<") && svg.contains(">seconds<"));
        assert!(!draw(&[panel("nothing", &[])], 2).contains("NaN"));
    }

    /// Not everybody is in every panel.
    #[test]
    fn a_name_has_one_colour() {
        let svg = draw(&[panel("puts", &["floor", "r1"]), panel("gets", &["r1"])], 2);
        let lines = |colour: &str| svg.matches(&format!("stroke=\"{colour}\"")).count();
        assert_eq!((lines(COLOURS[0]), lines(COLOURS[1])), (1, 2), "{svg}");
    }

    fn panel(title: &str, names: &[&str]) -> Panel {
        let points = vec![(10.0, 1.0), (20.0, 4.0)];
        let lines = names.iter().map(|name| ((*name).to_owned(), points.clone())).collect();
        Panel { title: title.into(), over: "seconds".into(), lines }
    }
}
