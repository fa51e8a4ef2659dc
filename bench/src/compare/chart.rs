//! Draws the results as a bar chart. Each replicated system gets a bar whose length is its rate relative to the fastest
//! system in that workload.

use super::systems::{self, PSTORAGE};
use super::table::{Summary, rate};

const WIDTH: u32 = 900;
/// The x position at which bars start. Titles are to the left of the bars and rates to the right.
const LEFT: u32 = 290;
const MAX_BAR_LENGTH: f64 = 440.0;
const BAR_HEIGHT: u32 = 14;
/// The vertical gap between workloads.
const GAP: u32 = 12;
/// The colours of pstorage and of all other systems.
const COLOURS: [&str; 2] = ["#1f5fa8", "#b9bec6"];

/// Returns the chart as SVG.
pub fn draw(lines: &[Summary<'_>]) -> String {
    let mut shapes = String::new();
    let mut y = GAP;
    // Omit the reference systems, which are so fast that the other bars would be invisible.
    let shown: Vec<&Summary<'_>> = lines.iter().filter(|l| systems::is_replicated(l.system)).collect();
    for workload in shown.chunk_by(|a, b| a.workload.name == b.workload.name) {
        let highest = workload.iter().map(|l| l.per_s).fold(f64::MIN_POSITIVE, f64::max);
        for (i, l) in workload.iter().enumerate() {
            let length = l.per_s / highest * MAX_BAR_LENGTH;
            let colour = COLOURS[usize::from(l.system != PSTORAGE)];
            let text = y + BAR_HEIGHT - 3;
            if i == 0 {
                shapes += &format!(
                    "<text x=\"{}\" y=\"{text}\" text-anchor=\"end\">{}</text>\n",
                    LEFT - 10,
                    l.workload.title
                );
            }
            shapes += &format!(
                "<rect x=\"{LEFT}\" y=\"{y}\" width=\"{length:.1}\" height=\"{}\" fill=\"{colour}\"/>\n",
                BAR_HEIGHT - 2
            );
            let behind = f64::from(LEFT) + length + 6.0;
            shapes += &format!("<text x=\"{behind:.1}\" y=\"{text}\">{} {}</text>\n", l.system, rate(l));
            y += BAR_HEIGHT;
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
    use super::super::table::{summarize, tests::measurement};
    use super::*;
    use systems::LOCAL;

    #[test]
    fn fastest_system_has_the_longest_bar() {
        let measurements = [
            measurement(PSTORAGE, 0, 50.0, 0.0),
            measurement("gluster", 0, 100.0, 0.0),
            measurement(LOCAL, 0, 900.0, 0.0),
        ];
        let svg = draw(&summarize(&measurements));
        assert!(svg.contains("width=\"220.0\"") && svg.contains("width=\"440.0\""), "{svg}");
        assert!(svg.contains(">gluster 100/s<") && !svg.contains(LOCAL), "{svg}");
        assert_eq!(svg.matches("4K random read, QD1").count(), 1);
    }
}
