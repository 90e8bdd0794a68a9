package problem

// RulesRejected is the code for a line of pg_hba or pg_ident that PostgreSQL rejects.
const RulesRejected Code = "hba_rejected"

func rulesCatalog() Catalog {
	return Catalog{{
		Code: RulesRejected, Severity: Warning, Title: "PostgreSQL rejected a line of pg_hba or pg_ident",
		Explanation: "The member keeps its previous file, so no line of the change is in effect there. If it has no " +
			"valid previous file, it uses only the lines before the rejected one. It can still restart.",
		Action: "Correct the line with `pghactl edit-config`, or in the member's file. If the line names a file " +
			"that was missing, run `pghactl reload`.",
	}}
}
