//! Lays out a graph with one vertex in each row, and its edges in vertical lanes, as in a commit log.
//!
//! A lane carries the output of one or more vertices to the same set of later rows. So a union of many sources and a
//! broadcast to many sinks each need only one lane.

use std::cmp::Reverse;
use std::collections::BTreeSet;

/// One vertex, and the lanes that cross its row.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Row {
    /// The vertex's index in the graph.
    pub vertex: usize,
    /// The lane in which the vertex is drawn.
    pub lane: usize,
    /// The lanes that lead from the top of the row to the vertex.
    pub incoming: Vec<usize>,
    /// The lanes that lead from the vertex to the bottom of the row.
    pub outgoing: Vec<usize>,
    /// The lanes that continue from the top to the bottom.
    pub passing: Vec<usize>,
}

/// Lays out a graph. `inputs` has the inputs of each vertex, which all have lower indexes.
pub(super) fn rows(inputs: &[Vec<usize>]) -> Vec<Row> {
    let mut outputs = vec![BTreeSet::new(); inputs.len()];
    for (vertex, inputs) in inputs.iter().enumerate() {
        for input in inputs {
            outputs[*input].insert(vertex);
        }
    }
    // The vertices that each lane has yet to reach.
    let mut lanes: Vec<BTreeSet<usize>> = Vec::new();
    let row = |vertex| {
        let incoming: Vec<_> = (0..lanes.len()).filter(|lane| lanes[*lane].remove(&vertex)).collect();
        let passing: Vec<_> = (0..lanes.len()).filter(|lane| !lanes[*lane].is_empty()).collect();
        let ended = incoming.iter().copied().find(|lane| lanes[*lane].is_empty());
        let lane = ended.or_else(|| lanes.iter().position(BTreeSet::is_empty)).unwrap_or(lanes.len());
        let (mut targets, mut outgoing) = (std::mem::take(&mut outputs[vertex]), Vec::new());
        for shared in &passing {
            // Joining a lane that also feeds this vertex would look like an edge that bypasses it.
            if !incoming.contains(shared) && lanes[*shared].is_subset(&targets) {
                targets = &targets - &lanes[*shared];
                outgoing.push(*shared);
            }
        }
        if !targets.is_empty() {
            lanes.resize(lanes.len().max(lane + 1), BTreeSet::new());
            lanes[lane] = targets;
            outgoing.push(lane);
        }
        Row { vertex, lane, incoming, outgoing, passing }
    };
    order(inputs).into_iter().map(row).collect()
}

/// Puts each vertex directly below its inputs, with the longest branch first. Flink's own order starts with all
/// sources, which would need a lane for each.
fn order(inputs: &[Vec<usize>]) -> Vec<usize> {
    let (mut depths, mut is_read) = (Vec::<usize>::new(), vec![false; inputs.len()]);
    for inputs in inputs {
        depths.push(inputs.iter().map(|input| depths[*input] + 1).max().unwrap_or(0));
        inputs.iter().for_each(|input| is_read[*input] = true);
    }
    let (mut order, mut is_placed) = (Vec::new(), vec![false; inputs.len()]);
    let mut stack: Vec<_> = (0..inputs.len()).rev().filter(|vertex| !is_read[*vertex]).collect();
    while let Some(&vertex) = stack.last() {
        let missing = inputs[vertex].iter().copied().filter(|input| !is_placed[*input]);
        match missing.min_by_key(|input| (Reverse(depths[*input]), *input)) {
            Some(input) => stack.push(input),
            None => {
                is_placed[vertex] = true;
                order.extend(stack.pop());
            }
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    fn width(inputs: &[Vec<usize>]) -> usize {
        rows(inputs).iter().map(|row| row.lane + 1).max().unwrap()
    }

    #[test]
    fn the_lanes_of_every_small_graph_show_exactly_its_edges() {
        for edges in 0..1_usize << 10 {
            let inputs_of =
                |to: usize| (0..to).filter(|from| edges >> (to * (to - 1) / 2 + from) & 1 == 1).collect();
            let inputs: Vec<Vec<usize>> = (0..5).map(inputs_of).collect();
            let (rows, mut carried) = (rows(&inputs), vec![BTreeSet::new(); 5]);
            assert_eq!(rows.iter().map(|row| row.vertex).collect::<BTreeSet<_>>().len(), rows.len());
            assert_eq!(rows.len(), 5);
            for row in rows {
                let reached: BTreeSet<_> =
                    row.incoming.iter().flat_map(|lane| carried[*lane].clone()).collect();
                assert_eq!(Vec::from_iter(reached), inputs[row.vertex], "{inputs:?}");
                assert!(!row.passing.contains(&row.lane), "{inputs:?}");
                (0..5).filter(|lane| !row.passing.contains(lane)).for_each(|lane| carried[lane].clear());
                for lane in row.outgoing {
                    carried[lane].insert(row.vertex);
                }
            }
        }
    }

    #[test]
    fn unions_broadcasts_and_chains_of_joins_need_two_lanes() {
        let sources = vec![Vec::new(); 30];
        assert_eq!(width(&[&sources[..], &[(0..30).collect()]].concat()), 2);
        assert_eq!(width(&[vec![Vec::new()], vec![vec![0]; 30]].concat()), 2);
        let joins = (1..30).map(|source| vec![source, if source == 1 { 0 } else { 28 + source }]);
        assert_eq!(width(&[sources, joins.collect()].concat()), 2);
    }
}
