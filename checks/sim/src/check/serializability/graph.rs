//! A graph of dependencies between transactions, and the search for a cycle.

use std::collections::VecDeque;

use crate::clock::Micros;

/// The first vertices are the transactions; the others are moments of real time.
pub(super) struct Graph {
    transactions: usize,
    /// For each vertex, the vertices that must follow it.
    successors: Vec<Vec<usize>>,
}

impl Graph {
    pub(super) fn new(transactions: usize) -> Self {
        Self { transactions, successors: vec![Vec::new(); transactions] }
    }

    /// Makes one vertex precede another, if both exist and differ.
    pub(super) fn add(&mut self, first: Option<usize>, second: Option<usize>) {
        if let (Some(first), Some(second)) = (first, second)
            && first != second
        {
            self.successors[first].push(second);
        }
    }

    /// Makes each transaction precede all that were sent after its end. `times` has the start and
    /// the end of each one. A chain of the ends keeps the number of edges linear.
    pub(super) fn add_real_time(&mut self, times: &[(Micros, Micros)]) {
        let mut ends: Vec<(Micros, usize)> =
            times.iter().enumerate().map(|(at, (_, ended))| (*ended, at)).collect();
        ends.sort_unstable();
        let first_moment = self.successors.len();
        let moment_after = |ends: usize| Some(first_moment + ends.checked_sub(1)?);
        self.successors.resize(first_moment + ends.len(), Vec::new());
        for (earlier, (_, at)) in ends.iter().enumerate() {
            self.add(Some(*at), moment_after(earlier + 1));
            self.add(moment_after(earlier), moment_after(earlier + 1));
        }
        for (at, (sent, _)) in times.iter().enumerate() {
            let earlier = ends.partition_point(|(ended, _)| ended < sent);
            self.add(moment_after(earlier), Some(at));
        }
    }

    /// The transactions of the cycle that has the fewest, each before the next.
    pub(super) fn shortest_cycle(&self) -> Option<Vec<usize>> {
        let starts = self.unsortable().into_iter().filter(|at| *at < self.transactions);
        starts.filter_map(|start| self.cycle_through(start)).min_by_key(Vec::len)
    }

    /// The vertices that a topological sort leaves over: those on a cycle, or behind one.
    fn unsortable(&self) -> Vec<usize> {
        let vertices = 0..self.successors.len();
        let mut predecessors = vec![0_usize; vertices.len()];
        for next in self.successors.iter().flatten() {
            predecessors[*next] += 1;
        }
        let mut ready: Vec<usize> = vertices.clone().filter(|at| predecessors[*at] == 0).collect();
        while let Some(vertex) = ready.pop() {
            for &next in &self.successors[vertex] {
                predecessors[next] -= 1;
                if predecessors[next] == 0 {
                    ready.push(next);
                }
            }
        }
        vertices.filter(|at| predecessors[*at] > 0).collect()
    }

    /// A breadth-first search, in which moments add nothing to the length of a path.
    fn cycle_through(&self, start: usize) -> Option<Vec<usize>> {
        let mut reached_from = vec![None; self.successors.len()];
        let mut queue = VecDeque::from([start]);
        while reached_from[start].is_none() {
            let vertex = queue.pop_front()?;
            for &next in &self.successors[vertex] {
                if reached_from[next].is_some() {
                    continue;
                }
                reached_from[next] = Some(vertex);
                if next < self.transactions {
                    queue.push_back(next);
                } else {
                    queue.push_front(next);
                }
            }
        }
        let previous = |at: &usize| reached_from[*at].filter(|previous| *previous != start);
        let path = std::iter::successors(Some(start), previous);
        let mut cycle: Vec<usize> = path.filter(|at| *at < self.transactions).collect();
        cycle.reverse();
        Some(cycle)
    }
}
