//go:build unix

package main

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"
)

const (
	custodyFile, monitorFile, processLock = "custody.json", "qmp.sock", "qemu.lock"
	qemuTimeout, qemuPoll                 = 30 * time.Second, 20 * time.Millisecond
)

// qemu is a machine in a guest's folder. Its process inherits a file lock, so a restarted service
// knows that it exists even while it starts, hangs or is under SIGSTOP.
type qemu struct{ folder, launcher string }

func (q qemu) path(name string) string { return filepath.Join(q.folder, name) }

func (q qemu) load() (saved custody, err error) {
	content, err := os.ReadFile(q.path(custodyFile))
	if errors.Is(err, fs.ErrNotExist) {
		return saved, nil
	}
	if err == nil {
		err = json.Unmarshal(content, &saved)
	}
	return saved, err
}

func (q qemu) save(c custody) error {
	content, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return writeDurably(q.path(custodyFile), content)
}

func (q qemu) boot() error { return q.launch() }

// startWaiting sends neither migrate-incoming nor nbd-server-start: the move does that.
func (q qemu) startWaiting(alias string) error {
	earlier, _ := fs.Glob(os.DirFS(q.folder), aliasPrefix+"*") // only a bad pattern fails
	for _, name := range earlier {
		if err := os.Remove(q.path(name)); err != nil {
			return err
		}
	}
	if err := q.launch("-incoming", "defer"); err != nil {
		return err
	}
	state, err := q.state()
	for end := time.Now().Add(qemuTimeout); err != nil && time.Now().Before(end); state, err = q.state() {
		time.Sleep(qemuPoll)
	}
	if err != nil {
		return err
	}
	if state != waiting {
		return fmt.Errorf("the target's QEMU is %s: see the log of that host", state)
	}
	return os.Link(q.path(monitorFile), q.path(alias))
}

func (q qemu) launch(options ...string) error {
	lock, err := q.claim()
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return nil
	} else if err != nil {
		return err
	}
	command := exec.Command(q.launcher, append(options, "-qmp", "unix:"+monitorFile+",server=on,wait=off")...)
	command.Dir, command.Stderr = q.folder, os.Stderr
	command.ExtraFiles = []*os.File{lock}
	command.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // the guest outlives the service
	if err := command.Start(); err != nil {
		return errors.Join(err, unlock(lock))
	}
	go func() {
		defer lock.Close() // not earlier, because a launcher such as sudo closes its copy
		_ = command.Wait()
	}()
	return nil
}

// claim returns the process lock, or EWOULDBLOCK if a QEMU exists, also one without the lock.
func (q qemu) claim() (*os.File, error) {
	lock, err := lockFile(q.path(processLock))
	if err != nil {
		return nil, err
	}
	connection, err := net.DialTimeout("unix", q.path(monitorFile), qemuTimeout)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return lock, nil
	}
	if err == nil {
		err = errors.Join(syscall.EWOULDBLOCK, connection.Close())
	}
	return nil, errors.Join(err, unlock(lock))
}

func (q qemu) isAbsent() bool {
	lock, err := q.claim()
	return err == nil && unlock(lock) == nil
}

func (q qemu) state() (runState, error) {
	return q.withMonitor(func(monitor, runState) error { return nil })
}

// endIf holds the monitor that the node needs, so no guest arrives between look and quit.
func (q qemu) endIf(states ...runState) (runState, error) {
	return q.withMonitor(func(m monitor, state runState) error {
		if !slices.Contains(states, state) {
			return nil
		}
		_, err := m.ask("quit") // QEMU may end without an answer
		for end := time.Now().Add(qemuTimeout); !q.isAbsent(); time.Sleep(qemuPoll) {
			if time.Now().After(end) {
				return errors.Join(errors.New("QEMU does not end"), err)
			}
		}
		return nil
	})
}

func (q qemu) withMonitor(use func(monitor, runState) error) (state runState, err error) {
	if q.isAbsent() {
		return absent, nil
	}
	connection, err := net.DialTimeout("unix", q.path(monitorFile), qemuTimeout)
	if err != nil {
		return state, err
	}
	defer connection.Close()
	m := monitor{connection, json.NewDecoder(connection)}
	for _, command := range []string{"qmp_capabilities", "query-status"} {
		if state, err = m.ask(command); err != nil {
			return state, err
		}
	}
	return state, use(m, state)
}

type monitor struct {
	net.Conn
	answers *json.Decoder
}

// ask returns the status in the answer, if it has one. It skips events, and answers to earlier clients.
func (m monitor) ask(command string) (runState, error) {
	id := rand.Text()
	err := m.SetDeadline(time.Now().Add(qemuTimeout))
	if err == nil {
		err = json.NewEncoder(m).Encode(map[string]string{"execute": command, "id": id})
	}
	for err == nil {
		var answer struct {
			ID     string
			Return struct{ Status runState }
			Error  *struct{ Desc string }
		}
		if err = m.answers.Decode(&answer); err != nil || answer.ID != id {
			continue
		}
		if answer.Error == nil {
			return answer.Return.Status, nil
		}
		err = errors.New(answer.Error.Desc)
	}
	return "", fmt.Errorf("QEMU, %s: %w", command, err)
}

func lockFile(path string) (*os.File, error) {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// unlock does not rely on Close, because the launch of another guest briefly shares all open files.
func unlock(file *os.File) error {
	return errors.Join(syscall.Flock(int(file.Fd()), syscall.LOCK_UN), file.Close())
}

func writeDurably(path string, content []byte) error {
	folder, draft := filepath.Dir(path), path+"~"
	if err := errors.Join(os.MkdirAll(folder, 0o700), os.WriteFile(draft, content, 0o600), flush(draft)); err != nil {
		return err
	}
	return errors.Join(os.Rename(draft, path), flush(folder), flush(filepath.Dir(folder)))
}

func flush(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}
