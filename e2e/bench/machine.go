package main

import (
	"errors"
	"fmt"
	"math"
	"os"
)

// machineShare returns the fraction of the machine's CPU time that was in use during f.
func machineShare(f func() error) (float64, error) {
	busyBefore, idleBefore, err := cpuTicks()
	if err := errors.Join(err, f()); err != nil {
		return 0, err
	}
	busy, idle, err := cpuTicks()
	busy -= busyBefore
	idle -= idleBefore
	return math.Round(100*busy/max(1, busy+idle)) / 100, err
}

// cpuTicks reads the first line of proc_stat(5). Time that the hypervisor took counts as busy.
func cpuTicks() (busy, idle float64, _ error) {
	text, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, 0, err
	}
	var user, nice, system, ioWait, hard, soft, stolen float64
	_, err = fmt.Sscanf(string(text), "cpu %f %f %f %f %f %f %f %f",
		&user, &nice, &system, &idle, &ioWait, &hard, &soft, &stolen)
	return user + nice + system + hard + soft + stolen, idle + ioWait, err
}
