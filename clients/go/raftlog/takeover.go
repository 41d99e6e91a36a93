package raftlog

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"example.com/dwcp"
)

// lookForTakeover returns [ErrSuperseded] only if the region knows of a later epoch than the cluster's.
func (s *appender) lookForTakeover(ctx context.Context) error {
	s.lookedAt = time.Now()
	log, err := s.server.config.describe(ctx)
	if dwcp.Reason(err) == "NotFound" {
		return nil
	} else if err != nil {
		return err
	}
	if s.region == "" {
		if s.region, err = s.server.config.region(ctx); err != nil {
			return err
		}
	}
	latest := cmp.Or(log.SupersededBy, &dwcp.LogEpoch{Epoch: log.Epoch, Origin: log.Origin})
	epoch := s.server.epoch()
	isAnotherRegions := latest.Epoch == epoch && latest.Origin != s.region
	switch {
	case isAnotherRegions && epoch == 1:
		return fmt.Errorf("%w: %s writes it", ErrDiverged, latest.Origin)
	case isAnotherRegions, latest.Epoch > epoch: // two takeovers in a cut can have one number
		return fmt.Errorf("%w: %s began epoch %d", ErrSuperseded, latest.Origin, latest.Epoch)
	}
	return nil
}
