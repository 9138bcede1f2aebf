// Slowsync runs a program, and delays each of its syncs while a file exists.
//
//	slowsync -while FILE [-delay 100ms] PROGRAM ARGUMENT...
//
// A sync is a call of fsync or fdatasync, or a pwrite to a file that was opened with O_DSYNC or
// O_SYNC. The kernel stops the calling thread (seccomp_unotify(2)) until a supervisor lets it go on,
// so this works for static programs too, and needs no root. It needs Linux 5.19.
//
// The program takes over this process. The supervisor is a second process that ends with it. For
// each delayed sync, it appends one byte to FILE.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

var (
	while        = flag.String("while", "", "syncs are delayed while this file exists")
	delay        = flag.Duration("delay", 100*time.Millisecond, "time that is added to each sync")
	isSupervisor = flag.Bool("supervisor", false, "internal: be the supervisor")
)

// The supervisor's descriptor for the stopped calls: the first after standard error.
const listener = 3

// struct seccomp_notif of linux/seccomp.h.
type call struct {
	id           uint64
	thread, _    uint32
	number, _    uint32
	_            uint64
	firstOperand uint64
	_            [5]uint64
}

// struct seccomp_notif_resp.
type response struct {
	id, _    uint64
	_, flags uint32
}

func main() {
	flag.Parse()
	run := launch
	if *isSupervisor {
		run = supervise
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "slowsync:", err)
		os.Exit(1)
	}
}

// Returns only if the program cannot be started.
func launch() error {
	if *while == "" || flag.NArg() == 0 {
		return errors.New("give -while and a program")
	}
	program, err := exec.LookPath(flag.Arg(0))
	if err != nil {
		return err
	}
	// A filter belongs to one thread, and to the program that this thread becomes.
	runtime.LockOSThread()
	calls, err := filterSyncs()
	if err != nil {
		return fmt.Errorf("installing a seccomp filter: %w", err)
	}
	supervisor := exec.Command("/proc/self/exe", append([]string{"-supervisor"}, os.Args[1:]...)...)
	supervisor.ExtraFiles = []*os.File{calls}
	// Another thread starts the supervisor, which ends when no process has the filter.
	started := make(chan error)
	go func() { started <- supervisor.Start() }()
	if err := <-started; err != nil {
		return err
	}
	return unix.Exec(program, flag.Args(), os.Environ())
}

func filterSyncs() (*os.File, error) {
	const jumpIfEqual = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the call
		{Code: jumpIfEqual, K: unix.SYS_FSYNC, Jt: 3},
		{Code: jumpIfEqual, K: unix.SYS_FDATASYNC, Jt: 2},
		{Code: jumpIfEqual, K: unix.SYS_PWRITE64, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return nil, err
	}
	// Without WAIT_KILLABLE_RECV, each signal would restart a delay, and Go's runtime sends many.
	// Without SPEC_ALLOW, some kernels slow down all code of the program.
	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV |
		unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	calls, _, failure := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if failure != 0 {
		return nil, failure
	}
	return os.NewFile(calls, "calls"), nil
}

func supervise() error {
	for {
		polled := []unix.PollFd{{Fd: listener, Events: unix.POLLIN}}
		if _, err := unix.Poll(polled, -1); errors.Is(err, unix.EINTR) {
			continue
		} else if err != nil || polled[0].Revents&(unix.POLLHUP|unix.POLLNVAL) != 0 {
			return err
		}
		var stopped call
		// A signal may have interrupted the call since the poll. The kernel then restarts the call.
		if control(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&stopped)) != 0 {
			continue
		}
		goOn := func() {
			// This fails only if the program was killed.
			control(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&response{id: stopped.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}))
		}
		if noteIfDelayed(stopped) {
			time.AfterFunc(*delay, goOn)
		} else {
			goOn()
		}
	}
}

func control(request uintptr, operand unsafe.Pointer) unix.Errno {
	_, _, failure := unix.Syscall(unix.SYS_IOCTL, listener, request, uintptr(operand))
	return failure
}

func noteIfDelayed(stopped call) bool {
	file, err := os.OpenFile(*while, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return false
	}
	defer file.Close()
	if stopped.number == unix.SYS_PWRITE64 && !isSynchronous(stopped.thread, stopped.firstOperand) {
		return false
	}
	_, err = file.WriteString(".")
	return err == nil
}

// Whether each write to this descriptor is a sync. O_SYNC includes the bit of O_DSYNC.
func isSynchronous(thread uint32, descriptor uint64) bool {
	about, _ := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%d", thread, descriptor))
	_, rest, _ := strings.Cut(string(about), "flags:")
	var flags int
	_, err := fmt.Sscanf(strings.TrimSpace(rest), "%o", &flags)
	return err == nil && flags&unix.O_DSYNC != 0
}
