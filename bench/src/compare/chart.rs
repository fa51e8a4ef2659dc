//! The table as a picture: a bar for each system that keeps copies, as long as its rate beside the highest one of its row.

use super::systems::{self, OWN};
use super::table::{Line, rate};

const WIDTH: u32 = 900;
/// Where bars begin and how long they get; titles stand before, rates behind.
const LEFT: u32 = 290;
const LONGEST: f64 = 440.0;
const BAR: u32 = 14;
/// Between the bars of two rows.
const GAP: u32 = 12;
/// Colours of pstorage and of everybody else.
const COLOURS: [&str; 2] = ["#1f5fa8", "#b9bec6"];

/// The picture, as SVG.
pub fn draw(lines: &[Line<'_>]) -> String {
    let mut shapes = String::new();
    let mut y = GAP;
    // Limits would leave the others no length.
    let shown: Vec<&Line<'_>> = lines.iter().filter(|l| systems::keeps_copies(l.system)).collect();
    for row in shown.chunk_by(|a, b| a.row.name == b.row.name) {
        let highest = row.iter().map(|l| l.per_s).fold(f64::MIN_POSITIVE, f64::max);
        for (i, l) in row.iter().enumerate() {
            let length = l.per_s / highest * LONGEST;
            let colour = COLOURS[usize::from(l.system != OWN)];
            let text = y + BAR - 3;
            if i == 0 {
                shapes +=
                    &format!("<text x=\"{}\" y=\"{text}\" text-anchor=\"end\">{}</text>\n", LEFT - 10, l.row.title);
            }
            shapes += &format!(
                "<rect x=\"{LEFT}\" y=\"{y}\" width=\"{length:.1}\" height=\"{}\" fill=\"{colour}\"/>\n",
                BAR - 2
            );
            let behind = f64::from(LEFT) + length + 6.0;
            shapes += &format!("<text x=\"{behind:.1}\" y=\"{text}\">{} {}</text>\n", l.system, rate(l));
            y += BAR;
        }
        y += GAP;
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{y}\" viewBox=\"0 0 {WIDTH} {y}\" \
         font-family=\"sans-serif\" font-size=\"11\" fill=\"#222\">\n\
         <rect width=\"{WIDTH}\" height=\"{y}\" fill=\"#fff\"/>\n{shapes}</svg>\n"
    )
}

#[cfg(test)]
mod tests {
    use super::super::table::{lines, tests::cell};
    use super::*;
    use systems::LOCAL;

    #[test]
    fn the_fastest_has_the_longest_bar() {
        let cells = [cell(OWN, 0, 50.0, 0.0), cell("gluster", 0, 100.0, 0.0), cell(LOCAL, 0, 900.0, 0.0)];
        let svg = draw(&lines(&cells));
        assert!(svg.contains("width=\"220.0\"") && svg.contains("width=\"440.0\""), "{svg}");
        assert!(svg.contains(">gluster 100/s<") && !svg.contains(LOCAL), "{svg}");
        assert_eq!(svg.matches("4K random read, QD1").count(), 1);
    }
}
