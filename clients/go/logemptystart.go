package dwcp

// logEmptyStart keeps the entries after an empty snapshot that the caller has started from. It needs
// them again if that snapshot was a slip. See streams/service_logs/empty_start.py.
type logEmptyStart struct {
	index, forgottenIndex uint64
	entries               []LogEntry
	size                  int
}

func (s *logEmptyStart) add(entries []LogEntry, maxBytes int) {
	if len(entries) == 0 {
		return
	}
	kept := countEntriesBelow(s.entries, int64(entries[0].Index))
	s.entries = append(s.entries[:kept], entries...)
	for _, entry := range entries {
		s.size += bufferedItemBytes + len(entry.Data)
	}
	if s.size > maxBytes {
		*s = logEmptyStart{index: s.index, forgottenIndex: entries[len(entries)-1].Index}
	}
}
