package time

import "syscall"

// From the monotonic time slowFrom, the clock runs slowFactor times slower.
var (
	slowFactor = max(1, numberFromEnv("SLOWED_FACTOR"))
	slowFrom   = monotonicOf(numberFromEnv("SLOWED_FROM"))
)

func numberFromEnv(name string) (n int64) {
	text, _ := syscall.Getenv(name)
	for _, digit := range text {
		n = n*10 + int64(digit-'0')
	}
	return n
}

func monotonicOf(unixNano int64) int64 {
	sec, nsec, mono := runtimeNow()
	return mono + unixNano - sec*1e9 - int64(nsec)
}

// slowed converts a reading of the real monotonic clock.
func slowed(mono int64) int64 {
	if mono < slowFrom {
		return mono
	}
	return slowFrom + (mono-slowFrom)/slowFactor
}

func slowedNow() (sec int64, nsec int32, mono int64) {
	sec, nsec, mono = runtimeNow()
	wall := sec*1e9 + int64(nsec) - mono + slowed(mono)
	return wall / 1e9, int32(wall % 1e9), slowed(mono)
}

// Real returns how long it really takes until d has passed on the slowed clock.
func Real(d Duration) Duration {
	if d <= 0 {
		return d
	}
	d = min(d, 1000*Hour) // avoids an overflow
	before := min(d, Duration(max(0, slowFrom-runtimeNano())))
	return before + (d-before)*Duration(slowFactor)
}

// Stretched is like Real for a timer of the kernel, which is set once and may also run after slowFrom.
func Stretched(d Duration) Duration { return d * Duration(slowFactor) }
