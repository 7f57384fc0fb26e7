package dataset

// SetPinnedBytes stands for a scan that has found the given bytes under an owner's pins.
func (p *Policy) SetPinnedBytes(owner string, admitted, added int64) {
	p.setUsage(nil, nil, map[string]pinnedData{owner: {admitted, added}})
}

// OnOutgrownPin stands for a scanner.
func (p *Policy) OnOutgrownPin(requestScan func()) { p.onOutgrownPin(requestScan) }
