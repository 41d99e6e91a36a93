"""Small values that the other folders share: problems, states, marks, seams and clocks."""
