#include "textflag.h"

TEXT ·prefetchLineForRead(SB), NOSPLIT, $0-8
	MOVQ       p+0(FP), AX
	PREFETCHT0 (AX)
	RET

// The assembler has no name for PREFETCHW (AX). Processors without that instruction ignore it.
TEXT ·prefetchLineForWrite(SB), NOSPLIT, $0-8
	MOVQ p+0(FP), AX
	BYTE $0x0f; BYTE $0x0d; BYTE $0x08
	RET
