package novacron

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
)

const (
	digestBytes = 8
	headerBytes = 2*digestBytes + 1
)

// digest stands for all commands up to an index; see raftlog.Digests.
type digest [digestBytes]byte

func (d digest) after(command []byte) digest {
	sum := sha256.Sum256(slices.Concat(d[:], command))
	return digest(sum[:digestBytes])
}

// frame returns a command or a snapshot as the log stores it: after a line with the digest in hex.
func (d digest) frame(content []byte) []byte {
	return append(fmt.Appendf(nil, "%x\n", d[:]), content...)
}

func unframe(stored []byte) (history digest, content []byte, err error) {
	if len(stored) >= headerBytes && stored[headerBytes-1] == '\n' {
		if _, err := hex.Decode(history[:], stored[:headerBytes-1]); err == nil {
			return history, stored[headerBytes:], nil
		}
	}
	return history, nil, fmt.Errorf("novacron: %.20q does not begin with a digest: use a log that novacron.Raft has written", stored)
}
